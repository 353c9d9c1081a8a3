//! What each system needs to start the node with the machine.

use super::step::Step;
use astromesh_core::config::settings::service_folder;
use std::path::{Path, PathBuf};

/// The service of the Debian package. The node may use little, and writes only into the folder that it gets.
const SYSTEMD: &str = include_str!("../../../../recipes/package/astromeshd.service");

/// The script of the Debian package that adds the user of the service.
const ADD_USER: &str = include_str!("../../../../recipes/package/preinst");

/// What systemd needs so that the machine can sleep in a mesh: the files that tell it to the mesh, and the permission for the node.
const SLEEP_FILES: [(&str, &str); 3] = [
    (
        "/usr/lib/NetworkManager/dispatcher.d/pre-down.d/astromesh",
        include_str!("../../../../recipes/package/network-pre-down"),
    ),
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

/// The configuration of a machine with Linux or macOS.
const MACHINE_FILE: &str = "/etc/astromesh/runtime.yaml";

/// Where things are, and the programs that know about services.
#[derive(Debug)]
pub(super) struct Plan {
    /// The names of our programs.
    pub(super) programs: [&'static str; 2],
    /// Where they are copied, because a home folder may be locked or removed.
    pub(super) program_folder: PathBuf,
    /// Where the service keeps the mesh.
    pub(super) state_folder: PathBuf,
    /// The configuration file that a node looks for first.
    pub(super) machine_file: PathBuf,
    /// The file from which the service gets its variables, if this system has one.
    pub(super) variables_file: Option<PathBuf>,
    /// The file that defines the service, and its text.
    pub(super) definition_file: PathBuf,
    pub(super) definition: String,
    /// The files that the system needs so that the machine can sleep, each with its text.
    pub(super) sleep_files: &'static [(&'static str, &'static str)],
    /// The same file of a package, which brings programs, too.
    pub(super) package_file: Option<PathBuf>,
    /// Makes sure that this system can run the service, before anything is copied, stopped or moved.
    pub(super) prepare: Vec<Step>,
    /// Closes the folder of the service to other users, where a mode does not do that.
    pub(super) protect: Vec<Step>,
    /// Stops the service until `install` starts it. It may not exist.
    pub(super) stop: Vec<Step>,
    pub(super) install: Vec<Step>,
    pub(super) remove: Vec<Step>,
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

    pub(super) fn systemd(state_folder: PathBuf) -> Self {
        let start = "ExecStart=/usr/bin/astromeshd --config /etc/astromesh";
        Self {
            programs: ["astromeshd", "astromeshctl"],
            program_folder: "/usr/local/bin".into(),
            state_folder,
            machine_file: MACHINE_FILE.into(),
            variables_file: Some("/etc/default/astromeshd".into()),
            definition_file: "/etc/systemd/system/astromeshd.service".into(),
            definition: SYSTEMD.replace(start, "ExecStart=/usr/local/bin/astromeshd"),
            sleep_files: &SLEEP_FILES,
            package_file: Some("/usr/lib/systemd/system/astromeshd.service".into()),
            prepare: vec![
                Step::prerequisite(
                    &["systemctl", "show", "--property=Version"],
                    "systemctl cannot reach systemd, so nothing was changed; without systemd, start astromeshd yourself or from your init system",
                ),
                Step::prerequisite(
                    &["/bin/sh", "-c", ADD_USER, "sh", "install"],
                    "the service needs its own user",
                ),
            ],
            protect: Vec::new(),
            stop: vec![Step::optional(&["systemctl", "stop", "astromeshd"])],
            install: vec![
                Step::required(&["systemctl", "daemon-reload"]),
                Step::required(&["systemctl", "enable", "astromeshd"]),
                Step::required(&["systemctl", "restart", "astromeshd"]),
            ],
            remove: vec![Step::required(&[
                "systemctl",
                "disable",
                "--now",
                "astromeshd",
            ])],
            status: "systemctl status astromeshd",
        }
    }

    pub(super) fn launchd(state_folder: PathBuf) -> Self {
        let file = "/Library/LaunchDaemons/astromeshd.plist";
        let state = state_folder.display();
        let variables = format!(
            "<key>EnvironmentVariables</key>\n    <dict>\n        <key>STATE_DIRECTORY</key>\n        <string>{state}</string>\n    </dict>\n    <key>RunAtLoad</key>"
        );
        Self {
            programs: ["astromeshd", "astromeshctl"],
            program_folder: "/usr/local/bin".into(),
            machine_file: MACHINE_FILE.into(),
            variables_file: None,
            definition_file: file.into(),
            definition: LAUNCHD.replace("<key>RunAtLoad</key>", &variables),
            state_folder,
            sleep_files: &[],
            package_file: None,
            prepare: Vec::new(),
            protect: Vec::new(),
            stop: vec![
                Step::optional(&["launchctl", "bootout", "system/astromeshd"]),
                Step::until_failure(&["launchctl", "print", "system/astromeshd"]),
            ],
            install: vec![
                // An earlier node may be loaded or not. `bootout` returns before it has ended, and until then `bootstrap` fails.
                Step::optional(&["launchctl", "bootout", "system/astromeshd"]),
                Step::until_failure(&["launchctl", "print", "system/astromeshd"]),
                Step::retried(&["launchctl", "bootstrap", "system", file]),
            ],
            remove: vec![Step::required(&[
                "launchctl",
                "bootout",
                "system/astromeshd",
            ])],
            status: "sudo launchctl print system/astromeshd",
        }
    }

    /// Windows' own services need a program that speaks with the service manager. A task starts any program.
    pub(super) fn task_scheduler(programs: PathBuf, state_folder: PathBuf) -> Self {
        let definition_file = state_folder.with_file_name("task.xml");
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let program = text(&programs.join("astromeshd.exe"));
        let allowed = format!("program={program}");
        let program = program.replace('&', "&amp;").replace('<', "&lt;");
        let task = |words: &[&'static str]| [&["schtasks"], words, &["/tn", "Astromesh"]].concat();
        let rule = |verb| {
            vec![
                "netsh",
                "advfirewall",
                "firewall",
                verb,
                "rule",
                "name=Astromesh",
            ]
        };
        // The firewall knows a program by its path, and asks nobody about one without a window.
        let inbound = ["dir=in", "action=allow", "profile=private,domain", &allowed];
        let (state, file) = (text(&state_folder), text(&definition_file));
        Self {
            programs: ["astromeshd.exe", "astromeshctl.exe"],
            machine_file: state_folder.with_file_name("runtime.yaml"),
            variables_file: None,
            prepare: Vec::new(),
            protect: vec![
                // By their numbers, because their names are translated: the system, administrators, and the account of the service.
                Step::required(&[
                    "icacls",
                    &state,
                    "/inheritance:r",
                    "/grant:r",
                    "*S-1-5-18:(OI)(CI)F",
                    "*S-1-5-32-544:(OI)(CI)F",
                    "*S-1-5-19:(OI)(CI)M",
                ]),
            ],
            stop: vec![
                Step::optional(&task(&["/change", "/disable"])),
                Step::optional(&task(&["/end"])),
            ],
            install: vec![
                // A task that runs keeps its program.
                Step::optional(&task(&["/end"])),
                Step::required(&[task(&["/create", "/f"]), vec!["/xml", &file]].concat()),
                Step::required(&task(&["/run"])),
                // Rules with the same name would add up.
                Step::optional(&rule("delete")),
                Step::required(&[rule("add"), inbound.to_vec()].concat()),
            ],
            remove: vec![
                // Otherwise it may start again before it is deleted.
                Step::required(&task(&["/change", "/disable"])),
                Step::optional(&task(&["/end"])),
                Step::required(&task(&["/delete", "/f"])),
                Step::optional(&rule("delete")),
            ],
            program_folder: programs,
            state_folder,
            definition_file,
            // By default, a task ends after three days and on a battery. `RestartOnFailure` is only for a program that cannot be started, so
            // a trigger starts the node each minute unless it runs. A repetition of the boot trigger would begin only after the next boot.
            definition: format!(
                r#"<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <Triggers>
    <BootTrigger><Enabled>true</Enabled></BootTrigger>
    <TimeTrigger>
      <Repetition><Interval>PT1M</Interval></Repetition>
      <StartBoundary>2020-01-01T00:00:00</StartBoundary>
      <Enabled>true</Enabled>
    </TimeTrigger>
  </Triggers>
  <Principals><Principal id="Node"><UserId>S-1-5-19</UserId></Principal></Principals>
  <Settings>
    <MultipleInstancesPolicy>IgnoreNew</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::step::{System, run_all};
    use std::time::Duration;

    /// launchd with a node that needs `stop_time` to end.
    #[derive(Default)]
    struct Launchd {
        now: Duration,
        stop_time: Duration,
        is_loaded: bool,
        /// When the node that was booted out ends.
        end: Option<Duration>,
    }

    impl System for Launchd {
        fn run(&mut self, words: &[String]) -> Result<(), String> {
            let is_within = |more| self.end.is_some_and(|end| self.now < end + more);
            let is_ending = is_within(Duration::ZERO);
            // The label stays taken for a moment.
            let is_taken = self.is_loaded || is_within(Duration::from_secs(2));
            match words[1].as_str() {
                "bootout" if self.is_loaded => {
                    (self.is_loaded, self.end) = (false, Some(self.now + self.stop_time));
                }
                "print" if self.is_loaded || is_ending => {}
                "bootstrap" if is_taken => return Err("5: Input/output error".to_owned()),
                "bootstrap" => self.is_loaded = true,
                _ => return Err("Could not find service".to_owned()),
            }
            Ok(())
        }

        fn sleep(&mut self, time: Duration) {
            self.now += time;
        }
    }

    #[test]
    fn a_mac_has_a_node_after_each_installation() {
        let plan = Plan::launchd(service_folder());
        for seconds in [0, 6, 70] {
            let mut launchd = Launchd {
                stop_time: Duration::from_secs(seconds),
                ..Launchd::default()
            };
            for _ in 0..2 {
                assert_eq!(run_all(&plan.install, &mut launchd), Ok(()), "{seconds}");
                assert!(launchd.is_loaded);
            }
        }
    }

    /// The task scheduler and the firewall of Windows.
    #[derive(Debug, Default, PartialEq)]
    struct Windows {
        /// The version of the installed program, and the version of the running node.
        installed: u32,
        running: Option<u32>,
        has_task: bool,
        rules: Vec<String>,
    }

    impl System for Windows {
        fn run(&mut self, words: &[String]) -> Result<(), String> {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match words[..] {
                ["schtasks", "/create", ..] => self.has_task = true,
                ["schtasks", ..] if !self.has_task => return Err("no such task".to_owned()),
                ["schtasks", "/run", ..] => self.running = self.running.or(Some(self.installed)),
                ["schtasks", "/end", ..] => self.running = None,
                ["schtasks", "/change", ..] => {}
                ["schtasks", "/delete", ..] => self.has_task = false,
                ["netsh", _, _, "add", ..] => self.rules.push(words[6..].join(" ")),
                ["netsh", _, _, "delete", ..] if !self.rules.is_empty() => self.rules.clear(),
                _ => return Err("nothing matches".to_owned()),
            }
            Ok(())
        }

        fn sleep(&mut self, _: Duration) {}
    }

    #[test]
    fn windows_runs_the_installed_version_behind_one_rule_of_its_firewall() {
        let plan = Plan::task_scheduler("/p".into(), "/data/node".into());
        let program = Path::new("/p").join("astromeshd.exe");
        let rule = format!(
            "dir=in action=allow profile=private,domain program={}",
            program.display()
        );
        let mut windows = Windows::default();
        for version in [1, 2] {
            windows.installed = version;
            assert_eq!(run_all(&plan.install, &mut windows), Ok(()));
            assert_eq!(windows.running, Some(version));
            assert_eq!(windows.rules, [rule.as_str()]);
        }
        assert_eq!(run_all(&plan.remove, &mut windows), Ok(()));
        let without_node = Windows {
            installed: 2,
            ..Windows::default()
        };
        assert_eq!(windows, without_node);
    }

    #[test]
    fn windows_starts_a_node_that_has_ended_within_a_minute() {
        let task = Plan::task_scheduler("/p".into(), "/data/node".into()).definition;
        let (_, trigger) = task
            .split_once("<TimeTrigger>")
            .expect("one that is active at once");
        // Without a duration, it repeats for ever.
        let repetition = "<Repetition><Interval>PT1M</Interval></Repetition>";
        assert!(trigger.trim_start().starts_with(repetition), "{task}");
        assert!(
            task.contains("<MultipleInstancesPolicy>IgnoreNew<"),
            "{task}"
        );
    }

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
