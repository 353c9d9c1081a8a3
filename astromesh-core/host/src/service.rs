//! The node as a service: the system starts the node of this machine, with the mesh that it has joined.
//!
//! Each system has a `Plan`, which says what is copied where and which programs run. Carrying it out is the same everywhere.

mod plan;
mod step;

use astromesh_core::config::settings::Environment;
use astromesh_core::text::text_file;
use plan::Plan;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};
use step::{ThisSystem, run_all};

/// The files that make a node a member of its mesh. The last one makes the others valid.
const MESH_FILES: [&str; 3] = ["mesh.key", "members", "runtime.yaml"];

/// How many earlier versions of a program may still run when it is replaced.
const MAX_OLD_PROGRAMS: usize = 4;

/// An installed service.
#[derive(Debug)]
pub struct Installation {
    /// Whether the service has the files of a mesh.
    pub has_mesh: bool,
    /// The command of this system that shows the status of the service.
    pub status_command: &'static str,
    /// Why the files that let this machine sleep in a mesh could not be written. The service runs without them.
    pub sleep_error: Option<ServiceError>,
}

/// Why the service cannot be installed or removed. The message names the file or the program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ServiceError(String);

/// Installs and starts the service, with the programs in the folder of the running one, and with the mesh of this user.
///
/// # Errors
/// If a file cannot be written, or the service manager fails. The steps before it are not undone, and can be repeated.
pub fn install() -> Result<Installation, ServiceError> {
    let plan = Plan::for_this_system();
    let program =
        env::current_exe().map_err(|error| failed("find", Path::new("itself"), &error))?;
    let programs = program.parent().unwrap_or(Path::new("."));
    let mut sleep_error = None;
    if !plan.is_packaged() {
        for name in plan.programs {
            copy_program(&programs.join(name), &plan.program_folder.join(name))?;
        }
        write(&plan.definition_file, &plan.definition)?;
        for (file, text) in plan.sleep_files {
            // On some systems, nobody may write there.
            if let Err(error) = write_program(Path::new(file), text) {
                sleep_error = Some(error);
            }
        }
    }
    let own_folder = own_file().and_then(|file| Some(file.parent()?.to_owned()));
    let has_mesh = match own_folder.filter(|folder| *folder != plan.state_folder) {
        Some(folder) => copy_own_files(&folder, &plan.state_folder)?,
        None => plan.state_folder.join("runtime.yaml").exists(),
    };
    run_all(&plan.install, &mut ThisSystem).map_err(ServiceError)?;
    Ok(Installation {
        has_mesh,
        status_command: plan.status,
        sleep_error,
    })
}

fn write_program(file: &Path, text: &str) -> Result<(), ServiceError> {
    write(file, text)?;
    #[cfg(unix)]
    fs::set_permissions(file, std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .map_err(|error| failed("permit to run", file, &error))?;
    Ok(())
}

/// Stops and removes the service. Returns the folder with the key and the member list, which stay.
///
/// # Errors
/// If the service manager fails, or a file cannot be removed.
pub fn remove() -> Result<PathBuf, ServiceError> {
    let plan = Plan::for_this_system();
    run_all(&plan.remove, &mut ThisSystem).map_err(ServiceError)?;
    if !plan.is_packaged() {
        let sleep_files = plan.sleep_files.iter().map(|(file, _)| Path::new(file));
        for file in [plan.definition_file.as_path()]
            .into_iter()
            .chain(sleep_files)
        {
            if let Err(error) = fs::remove_file(file)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(failed("remove", file, &error));
            }
        }
    }
    Ok(plan.state_folder)
}

/// The configuration that `--invite` or `--join` has written, also if this user has used `sudo` only now.
fn own_file() -> Option<PathBuf> {
    let own = Environment::of_process("localhost").own_file()?.to_owned();
    if own.exists() {
        return Some(own);
    }
    let user = env::var("SUDO_USER").ok()?;
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    if !user.chars().all(is_plain) || user.starts_with('-') {
        return None;
    }
    // The shell knows the home folders of all users.
    let home = Command::new("sh")
        .args(["-c", &format!("echo ~{user}")])
        .output();
    let home = String::from_utf8(home.ok()?.stdout).ok()?;
    let file = Path::new(home.trim()).join(".astromesh/runtime.yaml");
    file.exists().then_some(file)
}

/// What each node has stored in a folder of its own: its sessions, the identity of the machine, and the machines that it has met.
const NODE_FILES: [&str; 3] = ["sessions.jsonl", "machine.key", "machines.json"];

/// What a node has stored in its folder beside the configuration.
fn stored_data(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.map(|entry| PathBuf::from(entry.file_name()));
    let is_of_node = |name: &PathBuf| name.to_string_lossy().starts_with("node-");
    let folders = names.filter(is_of_node);
    let of_nodes = folders.flat_map(|name| NODE_FILES.map(|file| name.join(file)));
    let files = of_nodes.chain(["usage.json", "revoked.keys"].map(Into::into));
    files.filter(|file| folder.join(file).exists()).collect()
}

/// Copies what the node has learned. Returns whether there is a mesh.
fn copy_own_files(from: &Path, to: &Path) -> Result<bool, ServiceError> {
    for name in stored_data(from) {
        let (source, copy) = (from.join(&name), to.join(name));
        // An earlier installation has newer data than the home folder.
        if !copy.exists() {
            copy_file(&source, &copy)?;
        }
    }
    for name in MESH_FILES {
        let source = from.join(name);
        let text = match fs::read_to_string(&source) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(failed("read", &source, &error)),
        };
        // The configuration names the files beside it, as JSON texts.
        let in_json = |folder: &Path| {
            let text = serde_json::Value::from(folder.to_string_lossy()).to_string();
            text.trim_matches('"').to_owned()
        };
        let text = match name {
            "runtime.yaml" => text.replace(&in_json(from), &in_json(to)),
            _ => text,
        };
        write(&to.join(name), &text)?;
    }
    let file = to.join("runtime.yaml");
    #[cfg(unix)]
    if file.exists() {
        // systemd gives the folder to the user of the service, with all that is in it, if it belongs to somebody else.
        std::os::unix::fs::chown(to, Some(0), Some(0))
            .map_err(|error| failed("own", to, &error))?;
    }
    Ok(file.exists())
}

fn copy_program(from: &Path, to: &Path) -> Result<(), ServiceError> {
    let is_same = fs::canonicalize(from).ok() == fs::canonicalize(to).ok() && to.exists();
    match is_same {
        true => Ok(()),
        false => copy_file(from, to),
    }
}

fn copy_file(from: &Path, to: &Path) -> Result<(), ServiceError> {
    make_folder_of(to)?;
    // A program may be running.
    let next = to.with_extension("next");
    let rename = |from: &Path, to: &Path| fs::rename(from, to);
    let copied = fs::copy(from, &next).and_then(|_| replace(&next, to, rename));
    copied.map_err(|error| failed(&format!("copy {} to", from.display()), to, &error))
}

/// Puts `next` in the place of `file`. Windows cannot replace or delete a program that runs, but can give it another name. The next call
/// deletes that one.
fn replace(
    next: &Path,
    file: &Path,
    rename: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let old = |number: usize| file.with_extension(format!("old-{number}"));
    let is_free = |old: &PathBuf| fs::remove_file(old).is_ok() || !old.exists();
    let free: Vec<_> = (0..MAX_OLD_PROGRAMS).map(old).filter(is_free).collect();
    let Err(refusal) = rename(next, file) else {
        return Ok(());
    };
    let Some(old) = free.first().filter(|old| rename(file, old).is_ok()) else {
        return Err(refusal);
    };
    rename(next, file).inspect_err(|_| drop(rename(old, file)))
}

fn write(file: &Path, text: &str) -> Result<(), ServiceError> {
    make_folder_of(file)?;
    text_file::replace(file, text).map_err(|error| failed("write", file, &error))
}

fn make_folder_of(file: &Path) -> Result<(), ServiceError> {
    let folder = file.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(folder).map_err(|error| failed("make", folder, &error))
}

fn failed(what: &str, path: &Path, error: &io::Error) -> ServiceError {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied if cfg!(windows) => "; open the terminal as administrator",
        io::ErrorKind::PermissionDenied => "; use sudo astromeshctl service",
        _ => "",
    };
    ServiceError(format!("cannot {what} {}: {error}{advice}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_runs_is_replaced_as_windows_permits_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let [next, program] = ["node.next", "node.exe"].map(|name| folder.path().join(name));
        let text = |file: &Path| fs::read_to_string(file).unwrap_or_default();
        let rename = |from: &Path, to: &Path| {
            if text(to) == "runs" {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            fs::rename(from, to)
        };
        fs::write(&program, "runs").expect("it can be written");
        for (version, files) in [("new", 2), ("newer", 1)] {
            fs::write(&next, version).expect("it can be written");
            replace(&next, &program, rename).expect("it is replaced");
            let found = fs::read_dir(folder.path()).expect("it can be read").count();
            assert_eq!((text(&program).as_str(), found), (version, files));
        }
    }

    #[test]
    fn a_service_gets_the_mesh_of_the_user() {
        let folder = tempfile::tempdir().expect("a folder");
        let (home, state) = (
            folder.path().join("ana's home"),
            folder.path().join("state"),
        );
        fs::create_dir(&home).expect("it can be made");
        assert!(!copy_own_files(&home, &state).expect("nothing is there"));
        let key = home.join("mesh.key");
        let yaml = format!("api: {{key_file: {}}}\n", serde_json::json!(key));
        fs::write(home.join("runtime.yaml"), yaml).expect("it can be written");
        fs::write(&key, "amk1-x\n").expect("it can be written");
        fs::create_dir(home.join("node-desk")).expect("it can be made");
        let data = ["usage.json", "node-desk/sessions.jsonl"];
        for text in ["old", "older"] {
            for name in data {
                fs::write(home.join(name), text).expect("it can be written");
            }
            // Only root may give files away.
            if let Ok(has_mesh) = copy_own_files(&home, &state) {
                assert!(has_mesh);
            }
            for name in data {
                let copied = fs::read_to_string(state.join(name)).expect("it is there");
                assert_eq!(copied, "old", "the service has changed {name} since then");
            }
        }
        let copied = fs::read_to_string(state.join("runtime.yaml")).expect("it is there");
        assert!(
            copied.contains(&*state.join("mesh.key").to_string_lossy()),
            "{copied}"
        );
        assert_eq!(
            fs::read_to_string(state.join("mesh.key")).expect("it is there"),
            "amk1-x\n"
        );
    }
}
