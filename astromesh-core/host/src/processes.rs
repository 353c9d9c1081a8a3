//! The processes of this machine.

use std::ffi::OsStr;
use std::path::Path;
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System};

/// Whether a program with this name runs, with or without its folder and `.exe`. Blocks until the system has listed its processes.
///
/// # Errors
/// If the system does not list them.
pub fn is_running(program: &str) -> Result<bool, String> {
    let mut system = System::new()
        .map_err(|error| format!("the system does not say which programs run: {error}"))?;
    // On Linux, threads have names of their own.
    let only_names = ProcessRefreshKind::nothing().without_tasks();
    system.refresh_processes_specifics(ProcessesToUpdate::All, true, only_names);
    // A zombie counts too: Linux reports that state for a running program whose main thread has ended.
    let mut processes = system.processes().values();
    Ok(processes.any(|process| is_same(program, process.name())))
}

/// Whether a process with this name belongs to the program.
fn is_same(program: &str, process: &OsStr) -> bool {
    // Linux shows 15 letters of a name.
    const MAX_LETTERS: usize = 15;
    let file = |path: &OsStr| {
        let name = Path::new(path).file_name().unwrap_or_default();
        name.to_string_lossy().to_lowercase()
    };
    let (program, process) = (file(program.as_ref()), file(process));
    let stem = program.trim_suffix(".exe");
    let shown = |name: &str| String::from_iter(name.chars().take(MAX_LETTERS));
    let is_shown = |name: &str| shown(name) == shown(&process);
    !stem.is_empty() && (is_shown(stem) || is_shown(&format!("{stem}.exe")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_by_its_name_on_each_system() {
        for (program, process, expected) in [
            ("steam", "steam", true),
            ("Steam", "steam", true),
            ("/usr/games/steam", "steam", true),
            ("gnome-terminal-server", "gnome-terminal-", true),
            ("team", "steam", false),
            ("", "", false),
            ("steam", "steam.exe", true),
            ("steam.exe", "Steam.exe", true),
            ("Cyberpunk2077.exe", "Cyberpunk2077.e", true),
            ("Cyberpunk2077", "Cyberpunk2077.e", true),
            ("Adobe Photoshop", "Adobe Photoshop 2025", true),
            ("Cyberpunk", "Cyberpunk2077.e", false),
            ("HorizonForbiddenWest", "HorizonForbiddenWest.exe", true),
            ("HorizonForbiddenWest.exe", "HorizonForbidde", true),
        ] {
            assert_eq!(is_same(program, process.as_ref()), expected, "{program}");
        }
    }

    #[test]
    fn this_program_runs_and_its_thread_is_no_program() {
        let own = std::env::current_exe().expect("a test is a program");
        assert_eq!(is_running(&own.to_string_lossy()), Ok(true));
        let thread = std::thread::Builder::new().name("only-a-thread".to_owned());
        let thread = thread.spawn(|| is_running("only-a-thread"));
        let found = thread.expect("it starts").join().expect("it ends");
        assert_eq!(found, Ok(false));
    }
}
