//! The processes of this machine, as `ps` or `tasklist` lists them.

use std::path::Path;
use std::process::Command;

/// Whether a program with this name runs. Blocks until the system has listed its processes.
///
/// # Errors
/// If the program that lists them cannot be started.
pub fn is_running(program: &str) -> Result<bool, String> {
    let mut list = match cfg!(windows) {
        true => Command::new("tasklist"),
        false => Command::new("ps"),
    };
    match cfg!(windows) {
        true => list.args(["/fo", "csv", "/nh"]),
        false => list.args(["-A", "-o", "comm="]),
    };
    let list = list.output().map_err(|error| {
        format!("the system does not say which programs run: {error} (ps is in the package procps)")
    })?;
    Ok(is_listed(program, &String::from_utf8_lossy(&list.stdout)))
}

/// Whether a list of programs has this one, with or without its folder and `.exe`.
fn is_listed(program: &str, list: &str) -> bool {
    // Linux shows 15 letters of a name.
    const MAX_LETTERS: usize = 15;
    let name = |text: &str| {
        let file = Path::new(text).file_name().unwrap_or_default();
        let file = file.to_string_lossy().to_lowercase();
        let file = file.strip_suffix(".exe").unwrap_or(&file);
        file.chars().take(MAX_LETTERS).collect::<String>()
    };
    let wanted = name(program);
    let listed = list.lines().map(|line| match line.strip_prefix('"') {
        Some(line) => line.split('"').next().unwrap_or_default(),
        None => line.trim(),
    });
    !wanted.is_empty() && listed.into_iter().any(|line| name(line) == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_in_the_list_of_each_system() {
        let linux = "systemd\nsteam\ngnome-terminal-\n";
        let mac = "/sbin/launchd\n/Applications/Steam.app/Contents/MacOS/steam_osx\n";
        let windows = "\"System\",\"4\"\r\n\"steam.exe\",\"812\",\"Console\"\r\n";
        for (program, list, expected) in [
            ("steam", linux, true),
            ("Steam", linux, true),
            ("gnome-terminal-server", linux, true),
            ("team", linux, false),
            ("", linux, false),
            ("steam_osx", mac, true),
            ("steam", windows, true),
            ("steam.exe", windows, true),
            ("812", windows, false),
        ] {
            assert_eq!(is_listed(program, list), expected, "{program}");
        }
    }
}
