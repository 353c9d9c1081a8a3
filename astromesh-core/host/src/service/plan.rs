//! What each system needs to start the node with the machine.

use astromesh_core::settings::service_folder;
use std::path::{Path, PathBuf};

/// The service of the Debian package. The node may use little, and writes only into the folder that it gets.
const SYSTEMD: &str = include_str!("../../../../recipes/package/astromeshd.service");

/// What systemd needs so that the machine can sleep in a mesh: the file that tells it to the mesh, and the permission for the node.
const SLEEP_FILES: [(&str, &str); 2] = [
    (
        "/usr/lib/systemd/system-sleep/astromesh",
        include_str!("../../../../recipes/package/system-sleep"),
    ),
    (
        "/usr/share/polkit-1/rules.d/astromesh.rules",
        include_str!("../../../../recipes/package/polkit.rules"),
    ),
];

/// The file for macOS in the archives.
const LAUNCHD: &str = include_str!("../../../../recipes/package/astromeshd.plist");

/// Where things are, and the programs that know about services.
#[derive(Debug)]
pub(super) struct Plan {
    /// The names of our programs.
    pub(super) programs: [&'static str; 2],
    /// Where they are copied, because a home folder may be locked or removed.
    pub(super) program_folder: PathBuf,
    /// Where the service keeps the mesh.
    pub(super) state_folder: PathBuf,
    /// The file that defines the service, and its text.
    pub(super) definition_file: PathBuf,
    pub(super) definition: String,
    /// The files that the system needs so that the machine can sleep, each with its text.
    pub(super) sleep_files: &'static [(&'static str, &'static str)],
    /// The same file of a package, which brings programs, too.
    package_file: Option<PathBuf>,
    pub(super) install: Vec<Vec<String>>,
    pub(super) remove: Vec<Vec<String>>,
    /// The command that shows how the service is.
    pub(super) status: &'static str,
}

impl Plan {
    pub(super) fn for_this_system() -> Self {
        let state = service_folder();
        if cfg!(windows) {
            let programs = std::env::var_os("ProgramFiles");
            let programs = programs.map_or_else(|| r"C:\Program Files".into(), PathBuf::from);
            Self::task_scheduler(programs.join("astromesh"), state)
        } else if cfg!(target_os = "macos") {
            Self::launchd(state)
        } else {
            Self::systemd(state)
        }
    }

    /// Whether a package has installed the service already.
    pub(super) fn is_packaged(&self) -> bool {
        self.package_file.as_ref().is_some_and(|file| file.exists())
    }

    fn systemd(state_folder: PathBuf) -> Self {
        let start = "ExecStart=/usr/bin/astromeshd --config /etc/astromesh";
        Self {
            programs: ["astromeshd", "astromeshctl"],
            program_folder: "/usr/local/bin".into(),
            state_folder,
            definition_file: "/etc/systemd/system/astromeshd.service".into(),
            definition: SYSTEMD.replace(start, "ExecStart=/usr/local/bin/astromeshd"),
            sleep_files: &SLEEP_FILES,
            package_file: Some("/usr/lib/systemd/system/astromeshd.service".into()),
            install: commands(&[
                "systemctl daemon-reload",
                "systemctl enable astromeshd",
                "systemctl restart astromeshd",
            ]),
            remove: commands(&["systemctl disable --now astromeshd"]),
            status: "systemctl status astromeshd",
        }
    }

    fn launchd(state_folder: PathBuf) -> Self {
        let file = "/Library/LaunchDaemons/astromeshd.plist";
        let state = state_folder.display();
        let variables = format!(
            "<key>EnvironmentVariables</key>\n    <dict>\n        <key>STATE_DIRECTORY</key>\n        <string>{state}</string>\n    </dict>\n    <key>RunAtLoad</key>"
        );
        Self {
            programs: ["astromeshd", "astromeshctl"],
            program_folder: "/usr/local/bin".into(),
            definition_file: file.into(),
            definition: LAUNCHD.replace("<key>RunAtLoad</key>", &variables),
            state_folder,
            sleep_files: &[],
            package_file: None,
            // An earlier one may be loaded or not.
            install: vec![
                [
                    "sh",
                    "-c",
                    "launchctl bootout system/astromeshd 2>/dev/null; true",
                ]
                .map(str::to_owned)
                .to_vec(),
                ["launchctl", "bootstrap", "system", file]
                    .map(str::to_owned)
                    .to_vec(),
            ],
            remove: commands(&["launchctl bootout system/astromeshd"]),
            status: "sudo launchctl print system/astromeshd",
        }
    }

    /// Windows' own services need a program that speaks with the service manager. A task starts any program.
    fn task_scheduler(programs: PathBuf, state_folder: PathBuf) -> Self {
        let definition_file = state_folder.with_file_name("task.xml");
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let program = text(&programs.join("astromeshd.exe"));
        let program = program.replace('&', "&amp;").replace('<', "&lt;");
        let words = |words: &[&str]| words.iter().map(ToString::to_string).collect::<Vec<_>>();
        Self {
            programs: ["astromeshd.exe", "astromeshctl.exe"],
            // By their numbers, because their names are translated: the system, administrators, and the account of the service.
            install: vec![
                words(&[
                    "icacls",
                    &text(&state_folder),
                    "/inheritance:r",
                    "/grant:r",
                    "*S-1-5-18:(OI)(CI)F",
                    "*S-1-5-32-544:(OI)(CI)F",
                    "*S-1-5-19:(OI)(CI)M",
                ]),
                words(&[
                    "schtasks",
                    "/create",
                    "/f",
                    "/tn",
                    "Astromesh",
                    "/xml",
                    &text(&definition_file),
                ]),
                words(&["schtasks", "/run", "/tn", "Astromesh"]),
            ],
            remove: vec![
                words(&["schtasks", "/end", "/tn", "Astromesh"]),
                words(&["schtasks", "/delete", "/f", "/tn", "Astromesh"]),
            ],
            program_folder: programs,
            state_folder,
            definition_file,
            // By default, a task ends after three days and on a battery.
            definition: format!(
                r#"<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <Triggers><BootTrigger><Enabled>true</Enabled></BootTrigger></Triggers>
  <Principals><Principal id="Node"><UserId>S-1-5-19</UserId></Principal></Principals>
  <Settings>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <RestartOnFailure><Interval>PT1M</Interval><Count>999</Count></RestartOnFailure>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
  </Settings>
  <Actions Context="Node"><Exec><Command>{program}</Command></Exec></Actions>
</Task>
"#
            ),
            sleep_files: &[],
            package_file: None,
            status: "schtasks /query /tn Astromesh",
        }
    }
}

/// Commands without spaces in their words.
fn commands(lines: &[&str]) -> Vec<Vec<String>> {
    let words = |line: &&str| line.split(' ').map(str::to_owned).collect();
    lines.iter().map(words).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_system_starts_the_copied_program() {
        let windows = Plan::task_scheduler("/p & q".into(), "/data/node".into());
        for (plan, starts) in [
            (
                Plan::systemd(service_folder()),
                "ExecStart=/usr/local/bin/astromeshd\n",
            ),
            (
                Plan::launchd(service_folder()),
                "<string>/usr/local/bin/astromeshd</string>",
            ),
            (windows, "<Command>/p &amp; q/astromeshd.exe</Command>"),
        ] {
            assert!(plan.definition.contains(starts), "{}", plan.definition);
            let state = "<string>/var/lib/astromesh</string>";
            assert!(
                plan.package_file.is_some()
                    || plan.programs[0].ends_with("exe")
                    || plan.definition.contains(state)
            );
        }
    }
}
