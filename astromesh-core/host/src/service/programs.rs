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
    #[cfg(unix)]
    fs::set_permissions(file, std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .map_err(|error| failed("permit to run", file, &error))?;
    Ok(())
}

pub(super) fn copy_program(from: &Path, to: &Path) -> Result<(), ServiceError> {
    let is_same = fs::canonicalize(from).ok() == fs::canonicalize(to).ok() && to.exists();
    if is_same {
        return Ok(());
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
    fs::set_permissions(next.path(), original.metadata()?.permissions())?;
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
    fs::create_dir_all(folder).map_err(|error| failed("make", folder, &error))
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
