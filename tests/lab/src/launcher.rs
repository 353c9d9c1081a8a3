//! Starts the programs under test so that they find no real node of this machine.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

/// It hides the folders that no variable turns off.
const LAUNCHER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../support/launch.sh");

/// A command that runs `astromeshd` or `astromeshctl` at this path, as on a machine without a node. It has no variables of this
/// process, no home folder and no `runtime.yaml` in its working folder, unless the caller sets them.
pub fn program(path: impl AsRef<Path>) -> Command {
    // The command has another working folder.
    let path = std::path::absolute(path).unwrap();
    if cfg!(windows) {
        // Variables name all folders there. Those of the system stay, because programs need some of them for the network.
        let mut command = Command::new(path);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("ASTROMESH_") || text.contains("COLOR") {
                command.env_remove(&name);
            }
        }
        command.envs(["USERPROFILE", "ProgramData"].map(|name| (name, "/nonexistent")));
        command.current_dir("/");
        return command;
    }
    let mut command = without_environment(LAUNCHER);
    command.arg("--as-is").arg(path);
    command
}

/// The same command as the last arguments of another one, such as `["ip", "netns", "exec", "host"]`.
pub fn wrap(wrapper: &[&str], command: &Command) -> Command {
    let mut wrapped = without_environment(wrapper[0]);
    wrapped.args(&wrapper[1..]).arg(command.get_program());
    wrapped.args(command.get_args());
    let variables = command.get_envs();
    wrapped.envs(variables.filter_map(|(name, value)| Some((name, value?))));
    wrapped
}

fn without_environment(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HOME", "/nonexistent")
        // Wrappers such as `ip` must be found.
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .current_dir("/");
    command
}
