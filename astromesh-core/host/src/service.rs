//! The node as a service: the system starts the node of this machine, with the mesh that it has joined.
//!
//! Each system has a `Plan`, which says what is copied where and which programs run. Carrying it out is the same everywhere. The first
//! installation moves the node out of the home folder, and later ones replace only the programs.

mod configuration;
mod error;
mod folder_move;
mod home;
mod node_lock;
mod package;
mod plan;
mod programs;
mod revocations;
mod step;

pub use error::ServiceError;

use astromesh_core::config::settings::{ServiceRecord, is_of_package, return_files_to_service};
use astromesh_core::text::text_file;
use configuration::Configuration;
use error::failed;
use folder_move::FolderMove;
use home::HomeNode;
use maia::store::Disk;
use plan::Plan;
use programs::{copy_program, write, write_program};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{env, fs, io};
use step::{System, ThisSystem, run_all};

/// An installed service.
#[derive(Debug)]
pub struct Installation {
    /// Whether the service has the files of a mesh.
    pub has_mesh: bool,
    /// The configuration file of the machine, which comes before that in the folder of the service. It may not exist.
    pub machine_file: PathBuf,
    /// Whether the service has its settings from that file.
    pub uses_machine_file: bool,
    /// The `runtime.yaml` in the working folder, if the service does not read it. It is in `left_behind` too.
    pub working_file: Option<PathBuf>,
    /// The folder of the service.
    pub folder: PathBuf,
    /// The folder from which the node was moved. `None` after an update, and if there was no node.
    pub moved_from: Option<PathBuf>,
    /// The files that the service does not use, such as those that are still in the home folder.
    pub left_behind: Vec<PathBuf>,
    /// The folders of other nodes in the home folder. The files that these nodes share have stayed there too.
    pub other_nodes: Vec<PathBuf>,
    /// The folder of the running program, if the service runs those of a package instead.
    pub unused_programs: Option<PathBuf>,
    /// Says where the variables of the service go, if this system has a file for them.
    pub variables_advice: Option<String>,
    /// The command of this system that shows the status of the service.
    pub status_command: &'static str,
    /// Why the files that let this machine sleep in a mesh could not be written. The service runs without them.
    pub sleep_error: Option<ServiceError>,
}

impl Installation {
    /// Finds out which configuration the service reads, and which ones a user may wrongly expect it to read.
    fn review_configurations(&mut self, working_folder: Option<&Path>) {
        let own_file = Configuration::file_in(&self.folder);
        let text = text_file::read(&self.machine_file);
        self.uses_machine_file = text.is_ok_and(|text| !is_of_package(&text));
        if self.uses_machine_file {
            self.left_behind.extend(own_file.clone());
        }
        let Some(file) = working_folder.and_then(Configuration::file_in) else {
            return;
        };
        let real_path = fs::canonicalize(&file).ok();
        let is_same = |path: &PathBuf| fs::canonicalize(path).ok() == real_path;
        if !is_same(&self.machine_file) && !self.left_behind.iter().chain(&own_file).any(is_same) {
            self.left_behind.push(file.clone());
            self.working_file = Some(file);
        }
    }
}

/// Installs and starts the service, with the programs in the folder of the running one. The first call shuts the node of this user down,
/// and moves its data to the service.
///
/// # Errors
/// If a file cannot be written, the node does not stop, or the service manager fails. No data is lost, and the call can be repeated.
pub fn install() -> Result<Installation, ServiceError> {
    let plan = Plan::for_this_system();
    let program =
        env::current_exe().map_err(|error| failed("find", Path::new("itself"), &error))?;
    let programs = program.parent().unwrap_or(Path::new("."));
    run_all(&plan.prepare, &mut ThisSystem).map_err(ServiceError)?;
    if plan.is_packaged() {
        package::check_not_hidden(&plan)?;
    } else {
        for name in plan.programs {
            copy_program(&programs.join(name), &plan.program_folder.join(name))?;
        }
    }
    let home = HomeNode::of_this_user(&plan.state_folder);
    let mut installation = set_up(&plan, home.as_ref(), &Disk::default(), &mut ThisSystem)?;
    installation.review_configurations(env::current_dir().ok().as_deref());
    if plan.is_packaged() && programs != Path::new(package::PROGRAM_FOLDER) {
        installation.unused_programs = Some(programs.to_owned());
    }
    Ok(installation)
}

fn set_up(
    plan: &Plan,
    home: Option<&HomeNode>,
    disk: &Disk,
    system: &mut impl System,
) -> Result<Installation, ServiceError> {
    let folder = &plan.state_folder;
    make_folder(folder).map_err(|error| failed("make", folder, &error))?;
    run_all(&plan.protect, system).map_err(ServiceError)?;
    let mut installation = Installation {
        has_mesh: false,
        machine_file: plan.machine_file.clone(),
        uses_machine_file: false,
        working_file: None,
        folder: folder.clone(),
        moved_from: None,
        left_behind: Vec::new(),
        other_nodes: Vec::new(),
        unused_programs: None,
        variables_advice: plan.variables_file.as_deref().map(variables_advice),
        status_command: plan.status,
        sleep_error: None,
    };
    match home {
        Some(home) if home.must_move_to(folder) => {
            let moving = FolderMove::new(home, folder, disk)?;
            installation.left_behind = move_node(plan, &moving, system)?;
            installation.moved_from = Some(home.folder.clone());
            installation.other_nodes = moving.other_nodes()?;
        }
        Some(home) => installation
            .left_behind
            .extend(Configuration::file_in(&home.folder)),
        None => {}
    }
    installation.has_mesh = Configuration::file_in(folder).is_some();
    // The daemon reports an error in this file, with its line.
    if let Ok(configuration) = Configuration::read(folder) {
        record_address(folder, configuration.map(|it| it.address()))?;
    }
    // Only now, or a reboot after an interrupted move would start a service that makes files of its own.
    if !plan.is_packaged() {
        write(&plan.definition_file, &plan.definition)?;
        for (file, text) in plan.sleep_files {
            // On some systems, nobody may write there.
            if let Err(error) = write_program(Path::new(file), text) {
                installation.sleep_error = Some(error);
            }
        }
    }
    if let Some(file) = plan
        .variables_file
        .as_ref()
        .filter(|file| file.symlink_metadata().is_err())
    {
        // An editor would create a file whose API keys all users can read.
        write(file, "")?;
    }
    return_files_to_service(folder);
    run_all(&plan.install, system).map_err(|why| {
        let advice = installation.variables_advice.as_ref();
        let advice = advice.map_or_else(String::new, |advice| format!(". {advice}"));
        let (status, folder) = (plan.status, folder.display());
        ServiceError(format!(
            "{why}; {status} shows the cause, such as a missing variable, or another node on the same port. The data of the node is in {folder}{advice}"
        ))
    })?;
    Ok(installation)
}

fn variables_advice(file: &Path) -> String {
    format!(
        "The service gets no variables from your shell: put API keys and other variables into {}, and restart it",
        file.display()
    )
}

/// Makes the folder of the service if it is missing, and closes it to other users.
fn make_folder(folder: &Path) -> io::Result<()> {
    if !folder.try_exists()? {
        // It describes a folder that was deleted.
        Disk::default().remove(&ServiceRecord::file(folder))?;
        fs::create_dir_all(folder)?;
    }
    #[cfg(unix)]
    fs::set_permissions(folder, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    Ok(())
}

/// Moves the node while no process uses either folder. Returns what has stayed in the home folder.
fn move_node(
    plan: &Plan,
    moving: &FolderMove<'_>,
    system: &mut impl System,
) -> Result<Vec<PathBuf>, ServiceError> {
    let (in_home, of_service) = moving.node_folders();
    let locks = node_lock::stop_and_lock(&in_home, system)?;
    let was_running = node_lock::is_in_use(&of_service);
    run_all(&plan.stop, system).map_err(ServiceError)?;
    drop(node_lock::stop_and_lock(&of_service, system)?);
    // systemd gives the folder to the user of the service, with all that is in it, if it belongs to somebody else. This fails only for a
    // user other than root, who cannot start the service either.
    #[cfg(unix)]
    drop(std::os::unix::fs::chown(
        &plan.state_folder,
        Some(0),
        Some(0),
    ));
    let copied = moving.copy();
    // Windows and NFS do not delete a folder with open files.
    drop(locks);
    copied.and_then(|()| moving.finish()).map_err(|error| {
        if was_running {
            drop(run_all(&plan.install, system));
        }
        ServiceError(format!(
            "{error}; no data is lost: remove the cause, and run the command again"
        ))
    })
}

/// Tells the commands of the user whose node was moved where it listens now.
fn record_address(folder: &Path, address: Option<SocketAddr>) -> Result<(), ServiceError> {
    let Some(record) = ServiceRecord::read(folder) else {
        return Ok(());
    };
    let written = ServiceRecord { address, ..record }.write(folder);
    written.map_err(|error| failed("write", &ServiceRecord::file(folder), &error))
}

/// Stops and removes the service. Returns the folder with the data of the node, which stays.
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
    record_address(&plan.state_folder, None)?;
    Ok(plan.state_folder)
}

#[cfg(test)]
mod tests;
