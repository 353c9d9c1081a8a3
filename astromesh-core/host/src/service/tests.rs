//! Installations with the plan of each system, in temporary folders and with a simulated service manager.

use super::*;
use astromesh_core::storage::{STOP_REQUEST, lock_folder};
use maia::key::Key;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// The texts of files by their relative paths.
type Files = BTreeMap<String, String>;

const PLANS: [fn(PathBuf) -> Plan; 3] = [Plan::systemd, Plan::launchd, |state| {
    Plan::task_scheduler("programs".into(), state)
}];

const AGENT: &str = "agents/helper.agent.yaml";
const SESSIONS: &str = "node-desk/sessions.jsonl";

/// A machine whose user has the node `desk`.
struct Machine {
    root: TempDir,
    plan: Plan,
    home: HomeNode,
    key: String,
    manager: Manager,
}

/// Any of the three service managers. A node runs for as long as it has its lock.
#[derive(Default)]
struct Manager {
    folder: PathBuf,
    service: Option<File>,
    /// The node of the user, with the file at which it looks for a request to stop.
    by_hand: Option<(File, PathBuf)>,
    /// What was in the folder when Windows first closed it.
    unprotected: Option<Files>,
}

impl System for Manager {
    fn run(&mut self, words: &[String]) -> Result<(), String> {
        match words[1].as_str() {
            "stop" | "bootout" | "/end" => self.service = None,
            "print" if self.service.is_none() => return Err("no such service".to_owned()),
            "restart" | "bootstrap" | "/run" => self.start(),
            _ if words[0] == "icacls" && self.unprotected.is_none() => {
                self.unprotected = Some(files(&self.folder));
            }
            _ => {}
        }
        Ok(())
    }

    fn sleep(&mut self, _: Duration) {
        self.by_hand
            .take_if(|(_, request)| fs::remove_file(request).is_ok());
    }
}

impl Manager {
    fn start(&mut self) {
        self.service = None;
        let node = self.folder.join("node-desk");
        fs::create_dir_all(&node).expect("it can be made");
        self.service = Some(lock_folder(&node).expect("it is free"));
    }
}

impl Machine {
    fn new(plan: fn(PathBuf) -> Plan) -> Self {
        let root = TempDir::new().expect("a folder");
        let folder = root.path().join("state");
        let machine = Self {
            plan: Plan {
                definition_file: root.path().join("definition"),
                variables_file: Some(root.path().join("variables")),
                sleep_files: &[],
                package_file: None,
                ..plan(folder.clone())
            },
            home: HomeNode {
                folder: root.path().join("ana's home"),
                given_name: None,
                machine_name: Some("desk".to_owned()),
                host_name: "host".to_owned(),
            },
            key: new_key(),
            manager: Manager {
                folder,
                ..Manager::default()
            },
            root,
        };
        for (name, text) in machine.node_in(&machine.home.folder) {
            machine.put_home(&name, &text);
        }
        machine
    }

    /// The files that the node has in this folder.
    fn node_in(&self, folder: &Path) -> Files {
        let (key, secret) = (json!(folder.join("mesh.key")), json!(folder.join("secret")));
        let files = [
            (
                "runtime.yaml",
                &*format!("# mine\nspec:\n  api:\n    port: 8003\n    key_file: {key}\n"),
            ),
            ("mesh.key", &self.key),
            ("secret", "of a tool"),
            (AGENT, &format!("api_key_file: {secret}\n")),
            (SESSIONS, "a session"),
            ("node-desk/batches/1/lines", "questions"),
            ("node-desk/batches/1/results", "answers"),
        ];
        files
            .map(|(name, text)| (name.to_owned(), text.to_owned()))
            .into()
    }

    fn put_home(&self, name: &str, text: &str) {
        write(&self.home.folder.join(name), text).expect("it can be written");
    }

    fn put_service(&self, name: &str, text: &str) {
        write(&self.plan.state_folder.join(name), text).expect("it can be written");
    }

    fn in_home(&self) -> Vec<String> {
        files(&self.home.folder).into_keys().collect()
    }

    fn in_service(&self) -> Files {
        files(&self.plan.state_folder)
    }

    fn configuration(&self) -> Configuration {
        Configuration::read(&self.plan.state_folder)
            .expect("it is valid")
            .expect("it exists")
    }

    fn try_install(&mut self, disk: &Disk) -> Result<Installation, ServiceError> {
        set_up(&self.plan, Some(&self.home), disk, &mut self.manager)
    }

    fn install(&mut self) -> Installation {
        let installation = self.try_install(&Disk::default()).expect("it is installed");
        assert!(self.manager.service.is_some());
        installation
    }

    fn start_by_hand(&mut self, request: &str) {
        let node = self.home.folder.join("node-desk");
        self.manager.by_hand = Some((lock_folder(&node).expect("it is free"), node.join(request)));
    }
}

fn new_key() -> String {
    Key::generate().expose() + "\n"
}

fn files(folder: &Path) -> Files {
    let mut all = Files::new();
    for entry in fs::read_dir(folder).expect("it can be read").flatten() {
        let (name, path) = (
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        );
        if path.is_dir() {
            all.extend(
                files(&path)
                    .into_iter()
                    .map(|(file, text)| (format!("{name}/{file}"), text)),
            );
        } else if name != "lock" {
            all.insert(name, fs::read_to_string(path).unwrap_or_default());
        }
    }
    all
}

/// A disk on which nothing works after so many operations, as after a kill.
fn disk_that_fails_after(operations: usize) -> Disk {
    let count = AtomicUsize::new(0);
    Disk::with_hook(
        move |_, _| match count.fetch_add(1, Ordering::Relaxed) < operations {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        },
    )
}

#[test]
fn a_running_node_is_stopped_and_moves_with_all_its_files() {
    for mut machine in PLANS.map(Machine::new) {
        machine.start_by_hand(STOP_REQUEST);
        let installation = machine.install();
        assert!(machine.manager.by_hand.is_none());
        assert!(installation.has_mesh && installation.left_behind.is_empty());
        assert_eq!(machine.in_service(), machine.node_in(&installation.folder));
        assert_eq!(machine.in_home(), ["mesh.key"]);
        let record = ServiceRecord::read(&installation.folder).expect("it is recorded");
        assert_eq!(record.address.map(|it| it.port()), Some(8003));
        let is_windows = machine.plan.status.starts_with("schtasks");
        assert_eq!(machine.manager.unprotected, is_windows.then(Files::new));
    }
}

#[test]
fn a_node_that_does_not_stop_keeps_its_folder() {
    let mut machine = Machine::new(Plan::launchd);
    machine.start_by_hand("a node that hangs looks for no file");
    let error = machine.try_install(&Disk::default()).expect_err("it runs");
    assert!(error.0.contains("Ctrl-C"), "{error}");
    assert_eq!(
        files(&machine.home.folder),
        machine.node_in(&machine.home.folder)
    );
    assert!(machine.in_service().is_empty() && !machine.root.path().join("definition").exists());
}

#[test]
fn shared_files_are_copied_once_and_other_nodes_stay() {
    for mut machine in PLANS.map(Machine::new) {
        machine.put_home("node-laptop/machine.key", "its own");
        let installation = machine.install();
        assert_eq!(
            installation.other_nodes,
            [machine.home.folder.join("node-laptop")]
        );
        assert_eq!(machine.in_service(), machine.node_in(&installation.folder));
        assert_eq!(
            machine.in_home(),
            [
                AGENT,
                "mesh.key",
                "node-laptop/machine.key",
                "runtime.yaml",
                "secret"
            ]
        );

        machine.put_service("runtime.yaml", "spec: {api: {revoked: [ana]}}");
        machine.put_service("mesh.key", &new_key());
        fs::remove_file(installation.folder.join(AGENT)).expect("it exists");
        let before = machine.in_service();
        assert_eq!(machine.install().moved_from, None);
        assert_eq!(machine.in_service(), before);
    }
}

#[test]
fn a_move_that_is_interrupted_at_any_step_is_completed_by_the_next_one() {
    for operations in 0.. {
        let mut machine = Machine::new(Plan::systemd);
        if machine
            .try_install(&disk_that_fails_after(operations))
            .is_ok()
        {
            assert!(operations > 50, "{operations}");
            break;
        }
        assert!(machine.manager.service.is_none());
        let installation = machine.install();
        assert_eq!(
            machine.in_service(),
            machine.node_in(&installation.folder),
            "{operations}"
        );
        let mut left = machine.in_home();
        left.retain(|name| {
            !installation
                .left_behind
                .contains(&machine.home.folder.join(name))
        });
        assert_eq!(left, ["mesh.key"], "{operations}");
    }
}

#[test]
fn after_a_full_disk_the_service_runs_again_and_has_no_outdated_copy() {
    for mut machine in PLANS.map(Machine::new) {
        machine.manager.start();
        machine
            .try_install(&disk_that_fails_after(20))
            .expect_err("it is full");
        assert!(machine.manager.service.is_some());
        machine.put_home(AGENT, "newer");
        machine.install();
        assert_eq!(machine.in_service()[AGENT], "newer");
    }
}

#[test]
fn of_two_copies_the_service_wins_and_gets_what_it_lacks() {
    for mut machine in PLANS.map(Machine::new) {
        machine.put_service("runtime.yaml", "spec: {}");
        machine.put_service(SESSIONS, "newer");
        machine.put_service("node-desk/batches/1/lines", "others");
        machine.put_home("node-desk/batches/2/lines", "more");
        machine.put_home("removed", "");
        machine.manager.start();
        let left = ["node-desk/batches/1", SESSIONS, "removed", "runtime.yaml"];
        assert_eq!(
            machine.install().left_behind,
            left.map(|it| machine.home.folder.join(it))
        );
        let files = machine.in_service();
        let texts = ["runtime.yaml", SESSIONS, "node-desk/batches/2/lines"].map(|it| &files[it]);
        assert_eq!(texts, ["spec: {}", "newer", "more"]);
        assert!(files.contains_key(AGENT) && !files.contains_key("node-desk/batches/1/results"));
    }
}

#[test]
fn the_revoked_clients_of_both_copies_hold_in_each_layout() {
    for (api, expected, commented) in [
        ("\n    port: 1", &["ana"][..], "runtime.yaml"),
        (
            "\n    port: 1\n    revoked: [bob]",
            &["ana", "bob"],
            "runtime.yaml",
        ),
        (
            "\n    port: 1\n    revoked:\n    - bob",
            &["ana", "bob"],
            "runtime.yaml.old",
        ),
        (
            " {port: 1, revoked: [bob]}",
            &["ana", "bob"],
            "runtime.yaml.old",
        ),
    ] {
        let mut machine = Machine::new(Plan::systemd);
        machine.put_home("runtime.yaml", "spec: {api: {revoked: [ana]}}");
        machine.put_service("runtime.yaml", &format!("# mine\nspec:\n  api:{api}\n"));
        machine.install();
        let configuration = machine.configuration();
        assert_eq!(
            Vec::from_iter(configuration.revoked_clients().expect("a list")),
            expected
        );
        assert_eq!(configuration.address().port(), 1);
        assert!(
            machine.in_service()[commented].starts_with("# mine"),
            "{api}"
        );
    }
}

#[test]
fn the_later_decision_of_either_copy_about_a_client_holds() {
    let list = |decisions: [(u64, bool); 2]| {
        let [ana, bob] =
            decisions.map(|(at_ms, revoked)| json!({"at_ms": at_ms, "revoked": revoked}));
        json!({"ana": ana, "bob": bob}).to_string()
    };
    let (mut machine, file) = (Machine::new(Plan::systemd), "node-desk/revoked.json");
    machine.put_home(file, &list([(2, true), (1, true)]));
    machine.put_service(file, &list([(1, false), (2, false)]));
    machine.install();
    assert_eq!(machine.in_service()[file], list([(2, true), (2, false)]));
}

#[test]
fn a_key_that_either_copy_has_revoked_is_not_used() {
    let [oldest, old, new] = &[new_key(), new_key(), new_key()];
    // Each copy has a key and a revoked key.
    for (home, service, expected) in [
        ([old, oldest], [new, old], Some(new)),
        ([new, old], [old, oldest], Some(new)),
        ([old, oldest], [old, old], None),
    ] {
        let mut machine = Machine::new(Plan::systemd);
        for (place, name) in ["mesh.key", "revoked.keys"].into_iter().enumerate() {
            machine.put_home(name, home[place]);
            machine.put_service(name, service[place]);
        }
        machine.install();
        let files = machine.in_service();
        assert_eq!(
            [oldest, old, new]
                .into_iter()
                .find(|key| **key == files["mesh.key"]),
            expected
        );
        assert_eq!(files.contains_key("removed"), expected.is_none());
        assert!(files["revoked.keys"].contains(oldest) && files["revoked.keys"].contains(old));
    }
}

#[test]
fn a_node_moves_with_its_folder_after_a_change_of_the_host_name() {
    let mut machine = Machine::new(Plan::systemd);
    machine.home.machine_name = None;
    // Both nodes last ran under the present host name. The service has had no other name.
    let owner = r#"{"name": "host"}"#;
    machine.put_home("node-desk/owner.json", owner);
    machine.put_service("node-host/owner.json", owner);
    machine.put_service("node-host/drain.json", "of the service");
    assert_eq!(machine.install().other_nodes, Vec::<PathBuf>::new());
    let files = machine.in_service();
    assert_eq!(files[SESSIONS], "a session");
    assert_eq!(files["node-desk/drain.json"], "of the service");
    assert!(!machine.plan.state_folder.join("node-host").exists());
}

#[test]
fn a_node_whose_name_is_in_a_variable_can_follow_later() {
    let mut machine = Machine::new(Plan::systemd);
    machine.home.machine_name = None;
    assert_eq!(
        machine.install().other_nodes,
        [machine.home.folder.join("node-desk")]
    );
    machine.home.given_name = Some("desk".to_owned());
    machine.install();
    assert_eq!(machine.in_service()[SESSIONS], "a session");
    assert_eq!(machine.configuration().node_name().as_deref(), Some("desk"));
}

#[cfg(unix)]
#[test]
fn no_file_behind_a_link_is_deleted_and_the_copies_are_private() {
    use std::os::unix::fs::{PermissionsExt, symlink};
    let mut machine = Machine::new(Plan::systemd);
    let (home, state) = (
        machine.home.folder.clone(),
        machine.plan.state_folder.clone(),
    );
    let project = machine.root.path().join("project");
    fs::rename(home.join("agents"), &project).expect("it can be moved");
    fs::create_dir(&state).expect("it can be made");
    symlink(&project, home.join("agents")).expect("a link");
    symlink("nowhere", home.join("broken")).expect("a link");
    symlink(home.join("secret"), state.join("secret")).expect("a link");
    assert_eq!(
        machine.install().left_behind,
        [home.join("broken"), home.join("secret")]
    );
    assert_eq!(machine.in_service(), machine.node_in(&state));
    assert_eq!(files(&project).len(), 1);
    let mode = |path| fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
    assert_eq!([state.join("mesh.key"), state].map(mode), [0o600, 0o700]);
}

#[test]
fn each_configuration_that_the_service_does_not_read_is_named() {
    const OF_PACKAGE: &str = include_str!("../../../../recipes/package/runtime.yaml");
    let edited = OF_PACKAGE.replace("127.0.0.1", "0.0.0.0");
    for (of_machine, working_folder, unread) in [
        (OF_PACKAGE, "project", &["project"][..]),
        (OF_PACKAGE, "empty", &[]),
        (OF_PACKAGE, "state", &[]),
        (OF_PACKAGE, "etc", &[]),
        (edited.as_str(), "etc", &["state"]),
        (edited.as_str(), "project", &["state", "project"]),
    ] {
        let mut machine = Machine::new(Plan::systemd);
        let root = machine.root.path().to_owned();
        let file = |folder: &str| root.join(folder).join("runtime.yaml");
        write(&file("etc"), of_machine).expect("it can be written");
        write(&file("project"), &edited).expect("it can be written");
        machine.plan.machine_file = file("etc");
        let mut installation = machine.install();
        installation.review_configurations(Some(&root.join(working_folder)));
        let expected: Vec<_> = unread.iter().copied().map(file).collect();
        assert_eq!(installation.left_behind, expected, "{working_folder}");
        assert_eq!(installation.uses_machine_file, of_machine == edited);
        assert_eq!(
            installation.working_file.is_some(),
            working_folder == "project"
        );
    }
}
