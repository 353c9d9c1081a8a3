//! Installs the programs and the files that define the service.

use super::error::{ServiceError, failed};
use astromesh_core::text::text_file;
use maia::store::Disk;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// How many earlier versions of a program may still run when it is replaced.
const MAX_OLD_PROGRAMS: usize = 4;

pub(super) fn write_program(file: &Path, text: &str) -> Result<(), ServiceError> {
    write(file, text)?;
    open_to_all(file).map_err(|error| failed("permit to run", file, &error))
}

/// Lets each user run a program or enter a folder, whatever the umask was: the service has a user of its own.
fn open_to_all(path: &Path) -> io::Result<()> {
    #[cfg_attr(
        not(unix),
        expect(unused_variables, reason = "Windows has no such modes")
    )]
    let permissions = fs::metadata(path)?.permissions();
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        // A program that is in its place already may be on a read-only file system.
        if permissions.mode() & 0o111 != 0o111 {
            fs::set_permissions(path, PermissionsExt::from_mode(0o755))?;
        }
    }
    Ok(())
}

pub(super) fn copy_program(from: &Path, to: &Path) -> Result<(), ServiceError> {
    let is_same = fs::canonicalize(from).ok() == fs::canonicalize(to).ok() && to.exists();
    if is_same {
        return open_to_all(to).map_err(|error| failed("permit to run", to, &error));
    }
    make_folder_of(to)?;
    let copied = copy_file(&Disk::default(), from, to);
    copied.map_err(|error| failed(&format!("copy {} to", from.display()), to, &error))
}

/// After a power failure, `to` is a whole program: the earlier one, or the new one if this has succeeded.
fn copy_file(disk: &Disk, from: &Path, to: &Path) -> io::Result<()> {
    let mut original = disk.open(from)?;
    // A program may be running.
    let mut next = disk.stage_private(to.with_extension("next"))?;
    io::copy(&mut original, &mut next)?;
    open_to_all(next.path())?;
    next.sync()?;
    replace(next.path(), to, |from, to| fs::rename(from, to))?;
    disk.sync_folder_of(to)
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

pub(super) fn write(file: &Path, text: &str) -> Result<(), ServiceError> {
    make_folder_of(file)?;
    text_file::replace(file, text).map_err(|error| failed("write", file, &error))
}

fn make_folder_of(file: &Path) -> Result<(), ServiceError> {
    let folder = file.parent().unwrap_or(Path::new("."));
    let missing: Vec<_> = folder.ancestors().take_while(|it| !it.exists()).collect();
    fs::create_dir_all(folder).map_err(|error| failed("make", folder, &error))?;
    for folder in missing {
        open_to_all(folder).map_err(|error| failed("permit to read", folder, &error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::store::Operation;

    #[test]
    fn a_program_is_synced_before_it_gets_its_name_and_its_folder_afterwards() {
        let folder = tempfile::tempdir().expect("a folder");
        let [from, to] = ["download", "node"].map(|name| folder.path().join(name));
        write_program(&from, "new").expect("it can be written");
        fs::write(&to, "old").expect("it can be written");
        for (failing, text) in [
            (to.with_extension("next"), "old"),
            (folder.path().to_owned(), "new"),
        ] {
            let disk = Disk::with_hook(move |operation, path| {
                if operation == Operation::Sync && path == failing {
                    return Err(io::Error::other("the power has failed"));
                }
                Ok(())
            });
            copy_file(&disk, &from, &to).expect_err("it needs this sync");
            assert_eq!(fs::read_to_string(&to).expect("it exists"), text);
        }
        let permissions = |file: &Path| fs::metadata(file).expect("it exists").permissions();
        assert_eq!(permissions(&to), permissions(&from));
    }

    #[cfg(unix)]
    #[test]
    fn each_user_can_run_an_installed_program() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let [download, installed] = ["download", "node"].map(|name| folder.path().join(name));
        for from in [&download, &installed] {
            for mode in [0o700, 0o750, 0o755] {
                fs::write(from, "program").expect("it can be written");
                fs::set_permissions(from, PermissionsExt::from_mode(mode)).expect("it is ours");
                copy_program(from, &installed).expect("it can be copied");
                let found = fs::metadata(&installed).expect("it exists").permissions();
                assert_eq!(found.mode() & 0o777, 0o755, "{from:?} with {mode:o}");
            }
        }
    }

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
}
