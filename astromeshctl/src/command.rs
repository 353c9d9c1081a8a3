//! The definition of the command line: commands, options and their help.

use argh::{ArgsInfo, FromArgValue, FromArgs};
use astromesh_core::settings::parse_seconds;
use maia::key::Scope;
use std::collections::BTreeSet;
use std::time::Duration;

/// Shows and manages the mesh through one of its nodes, and runs agents.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(
    help_triggers("-h", "--help"),
    note = "Options can be anywhere, as --name value or --name=value. -V or --version prints the version.",
    note = "Without --url, the command connects to ASTROMESH_URL, else to port ASTROMESH_PORT (8000) of this machine.",
    error_code(0, "success"),
    error_code(1, "the daemon refused or failed (healthcheck: not healthy)"),
    error_code(2, "the command line or a variable is wrong"),
    error_code(3, "the daemon cannot be reached, or did not answer in time"),
    error_code(4, "--check, --expect or doctor found a problem, or --wait timed out"),
    error_code(5, "the mesh is off on this node")
)]
pub(crate) struct CommandLine {
    /// the node to connect to, as http://host:port
    #[argh(option)]
    pub(crate) url: Option<String>,
    /// print the daemon's JSON instead of text
    #[argh(switch)]
    pub(crate) json: bool,
    /// timeout of the command, for run the longest silence (default 5; leave and forget 30, run 120, healthcheck 2, --wait 60, drain --wait 600)
    #[argh(option, arg_name = "seconds", from_str_fn(seconds))]
    pub(crate) timeout: Option<Duration>,
    /// the command
    #[argh(subcommand)]
    pub(crate) command: CtlCommand,
}

/// All commands.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(crate) enum CtlCommand {
    /// `mesh …`
    Mesh(MeshOptions),
    /// `agents …`
    Agents(AgentsOptions),
    /// `models`
    Models(ModelsOptions),
    /// `pull`
    Pull(PullOptions),
    /// `usage`
    Usage(UsageOptions),
    /// `forget`
    Forget(ForgetOptions),
    /// `run`
    Run(RunOptions),
    /// `batch`
    Batch(BatchOptions),
    /// `yield`
    Yield(YieldOptions),
    /// `key …`
    Key(KeyOptions),
    /// `doctor`
    Doctor(Doctor),
    /// `log-level`
    LogLevel(LogLevelOptions),
    /// `healthcheck`
    Healthcheck(Healthcheck),
    /// `service …`
    Service(ServiceOptions),
    /// `completion`
    Completion(CompletionOptions),
}

/// Shows the mesh, and manages the node's membership.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "mesh", help_triggers("-h", "--help"))]
pub(crate) struct MeshOptions {
    /// the command
    #[argh(subcommand)]
    pub(crate) command: MeshCommand,
}

/// The commands of `mesh`.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(crate) enum MeshCommand {
    /// `mesh status`
    Status(MeshStatusOptions),
    /// `mesh nodes`
    Nodes(MeshNodesOptions),
    /// `mesh top`
    Top(MeshTop),
    /// `mesh leave`
    Leave(MeshLeave),
    /// `mesh join`
    Join(MeshJoin),
    /// `mesh drain`
    Drain(MeshDrainOptions),
    /// `mesh undrain`
    Undrain(MeshUndrainOptions),
    /// `mesh sleep`
    Sleep(MeshSleep),
    /// `mesh wake`
    Wake(MeshWake),
    /// `mesh watch`
    Watch(MeshWatch),
    /// `mesh events`
    Events(MeshEventsOptions),
    /// `mesh forget`
    Forget(MeshForgetOptions),
    /// `mesh remove`
    Remove(MeshRemoveOptions),
    /// `mesh invite`
    Invite(MeshInvite),
}

/// Shows the number of nodes, the leader, and all problems.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "status", help_triggers("-h", "--help"))]
pub(crate) struct MeshStatusOptions {
    /// exit with 4 unless this node has joined and all members are alive
    #[argh(switch)]
    pub(crate) check: bool,
    /// wait until this number of nodes is alive (with --check also until there are no problems); exit with 4 after --timeout
    #[argh(option, arg_name = "nodes", from_str_fn(node_count))]
    pub(crate) wait: Option<usize>,
    /// exit with 4 unless exactly this number of nodes is alive
    #[argh(option, arg_name = "nodes", from_str_fn(node_count))]
    pub(crate) expect: Option<usize>,
    /// ask every member, and show those that see another mesh
    #[argh(switch)]
    pub(crate) all: bool,
}

/// Shows all nodes, those with problems first: status, address, role, version, agents and load.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "nodes", help_triggers("-h", "--help"))]
pub(crate) struct MeshNodesOptions {
    /// show all columns; this is the default without a terminal
    #[argh(switch)]
    pub(crate) wide: bool,
    /// show all details of the node with this name or id
    #[argh(positional, arg_name = "name|id")]
    pub(crate) who: Option<String>,
}

/// Shows the busiest nodes, with their requests in the last ten minutes, until Ctrl-C. Prints them once without a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "top", help_triggers("-h", "--help"))]
pub(crate) struct MeshTop {}

/// Takes this node out of the mesh, after it has finished its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "leave", help_triggers("-h", "--help"))]
pub(crate) struct MeshLeave {}

/// Brings a node that left back into the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "join", help_triggers("-h", "--help"))]
pub(crate) struct MeshJoin {}

/// Frees this machine now: no new requests, running answers go on elsewhere, and models leave the memory of Ollama.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "yield",
    help_triggers("-h", "--help"),
    example = "astromeshctl yield --while factorio"
)]
pub(crate) struct YieldOptions {
    /// do it whenever this program runs, until Ctrl-C
    #[argh(option, long = "while", arg_name = "program")]
    pub(crate) program: Option<String>,
    /// give the machine back to the mesh; a restart of the node does that, too
    #[argh(switch)]
    pub(crate) end: bool,
}

/// Keeps new requests away from a node, which stays in the mesh; a restart ends this too.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "drain",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh drain worker-2 --reason \"new disk\""
)]
pub(crate) struct MeshDrainOptions {
    /// its name or its id; this node by default
    #[argh(positional, arg_name = "name|id")]
    pub(crate) who: Option<String>,
    /// why, for the other operators: mesh status shows it on all nodes
    #[argh(option, default = "String::new()")]
    pub(crate) reason: String,
    /// return when the node runs no request any more; exit with 4 after --timeout
    #[argh(switch)]
    pub(crate) wait: bool,
}

/// Sends requests to a drained node again.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "undrain", help_triggers("-h", "--help"))]
pub(crate) struct MeshUndrainOptions {
    /// its name or its id; this node by default
    #[argh(positional, arg_name = "name|id")]
    pub(crate) who: Option<String>,
}

/// Tells the other nodes that this machine is about to sleep; they go on with its answers. systemd does it in an installed service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "sleep", help_triggers("-h", "--help"))]
pub(crate) struct MeshSleep {}

/// Wakes a machine that is asleep or off, and waits until its node is back.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "wake", help_triggers("-h", "--help"))]
pub(crate) struct MeshWake {
    /// its name; without it, the command tells the other nodes that this machine is awake again
    #[argh(positional, arg_name = "name")]
    pub(crate) who: Option<String>,
}

/// Prints the events of the mesh until Ctrl-C. --timeout applies only to connecting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "watch", help_triggers("-h", "--help"))]
pub(crate) struct MeshWatch {}

/// Prints what happened in the mesh, a line each.
#[derive(Clone, Copy, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "events",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh events --since 15m"
)]
pub(crate) struct MeshEventsOptions {
    /// only events of this time, such as 15m or 2h (default 1h)
    #[argh(option, arg_name = "time", from_str_fn(span), default = "3_600.0")]
    pub(crate) since: f64,
}

/// Removes a dead member from this node's member list now, not after 60 s. If it is alive after all, it returns.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "forget", help_triggers("-h", "--help"))]
pub(crate) struct MeshForgetOptions {
    /// the name or id of the member
    #[argh(positional, arg_name = "name|id")]
    pub(crate) who: String,
}

/// Shuts out a machine that is lost or sold: all others get a new key, and the old one is revoked for ever.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "remove", help_triggers("-h", "--help"))]
pub(crate) struct MeshRemoveOptions {
    /// the name of the machine, or the id of its node
    #[argh(positional, arg_name = "name|id")]
    pub(crate) who: String,
    /// continue even if some machines cannot get the new key: they leave the mesh, too
    #[argh(switch)]
    pub(crate) anyway: bool,
}

/// Shows a code with which other machines can join for ten minutes. Without a terminal it prints shell commands with the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "invite", help_triggers("-h", "--help"))]
pub(crate) struct MeshInvite {
    /// a short code, for a machine with release 0.1.2
    #[argh(switch)]
    pub(crate) old: bool,
}

/// Shows the agents of the mesh.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "agents", help_triggers("-h", "--help"))]
pub(crate) struct AgentsOptions {
    /// the command
    #[argh(subcommand)]
    pub(crate) command: AgentsCommand,
}

/// The commands of `agents`.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(crate) enum AgentsCommand {
    /// `agents list`
    List(AgentsList),
}

/// Shows all agents and the nodes that host them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list", help_triggers("-h", "--help"))]
pub(crate) struct AgentsList {}

/// Shows all models with their sizes and the servers that have them, and which models only one machine has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "models", help_triggers("-h", "--help"))]
pub(crate) struct ModelsOptions {}

/// Gets a model for a machine of the mesh: for the one with the most room that its owner permits (spec.models.disk), else for this one.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "pull",
    help_triggers("-h", "--help"),
    example = "astromeshctl pull qwen3:8b --copies 2"
)]
pub(crate) struct PullOptions {
    /// the model, by its name in Ollama's library
    #[argh(positional)]
    pub(crate) model: String,
    /// a machine that is to have it, also if its owner has set no limit; several with one --on each. If it has the model, it looks for a newer one
    #[argh(option, arg_name = "name")]
    pub(crate) on: Vec<String>,
    /// how many machines are to have it (default 1), so that an answer goes on if one of them breaks down
    #[argh(option, arg_name = "number")]
    pub(crate) copies: Option<usize>,
}

/// Shows which client has used how much of each model, on all nodes. A day begins at midnight in the time zone of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "usage",
    help_triggers("-h", "--help"),
    example = "astromeshctl usage --days 7"
)]
pub(crate) struct UsageOptions {
    /// how many days, with today as the last one: 1 (the default) to 400. More than 31 may begin with a whole month
    #[argh(option, arg_name = "days", from_str_fn(days), default = "1")]
    pub(crate) days: u32,
    /// print a table for a spreadsheet: a line for each day or month, node, client and model
    #[argh(switch)]
    pub(crate) csv: bool,
}

/// Deletes the sessions, logs of runs and usage of a client on all nodes, or one session. Prints what each node has deleted.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "forget",
    help_triggers("-h", "--help"),
    example = "astromeshctl forget --client ana"
)]
pub(crate) struct ForgetOptions {
    /// the client, as `usage` names it
    #[argh(option, arg_name = "name")]
    pub(crate) client: Option<String>,
    /// only this session of yours
    #[argh(option, arg_name = "id")]
    pub(crate) session: Option<String>,
    /// the agent of the session
    #[argh(option, arg_name = "name")]
    pub(crate) agent: Option<String>,
}

/// Runs an agent, or asks a model, on any node that has it. Prints the answer to stdout, and the node, model and session to stderr. Without a query, a terminal shows a conversation.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "run",
    help_triggers("-h", "--help"),
    example = "astromeshctl run echo \"hello, mesh\""
)]
pub(crate) struct RunOptions {
    /// the name of an agent or a model, as `agents list` and `models` show them
    #[argh(positional)]
    pub(crate) agent: String,
    /// the question or task; - stands for standard input, which is also read without a query and a terminal; write -- before a query that begins with a dash
    #[argh(positional)]
    pub(crate) query: Vec<String>,
    /// continue this session
    #[argh(option, arg_name = "id")]
    pub(crate) session: Option<String>,
    /// show which nodes could run it, and why one was chosen
    #[argh(switch)]
    pub(crate) explain: bool,
}

/// Has a model answer a list of prompts, and prints the answers. The nodes work on if this program ends or machines fail: the same command finds the answers again. Without a file, it shows all lists.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "batch",
    help_triggers("-h", "--help"),
    example = "astromeshctl batch --model qwen3:8b --prompt 'Translate into German: {{name}}' shop.csv >german.csv"
)]
pub(crate) struct BatchOptions {
    /// a text with a prompt on each line, a table (see --prompt), or requests in OpenAI's format; or the id of a list, to print its answers so far
    #[argh(positional, arg_name = "file|id")]
    pub(crate) what: Option<String>,
    /// the model that answers
    #[argh(option, arg_name = "name")]
    pub(crate) model: Option<String>,
    /// the prompt for each row of a table, with the names of columns in braces. The answers are in a new column
    #[argh(option, arg_name = "text")]
    pub(crate) prompt: Option<String>,
    /// the encoding of a table that is not UTF-8, such as windows-1252
    #[argh(option, arg_name = "name")]
    pub(crate) encoding: Option<String>,
    /// wait until all lines of the list have an answer
    #[argh(switch)]
    pub(crate) wait: bool,
    /// run no further lines of the list
    #[argh(switch)]
    pub(crate) cancel: bool,
    /// delete the list and its answers on all machines
    #[argh(switch)]
    pub(crate) delete: bool,
}

/// Makes keys for a mesh, and tokens for clients.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "key", help_triggers("-h", "--help"))]
pub(crate) struct KeyOptions {
    /// the command
    #[argh(subcommand)]
    pub(crate) command: KeyCommand,
}

/// The commands of `key`.
#[derive(Clone, Debug, PartialEq, ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(crate) enum KeyCommand {
    /// `key new`
    New(KeyNew),
    /// `key client`
    Client(KeyClientOptions),
}

/// Prints a new key for a mesh. Every program that has it is a member: keep it secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "new", help_triggers("-h", "--help"))]
pub(crate) struct KeyNew {}

/// Prints a token for a client, signed with the key in ASTROMESH_KEY or in the file ASTROMESH_KEY_FILE.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "client",
    help_triggers("-h", "--help"),
    example = "astromeshctl key client ci --can run,models"
)]
pub(crate) struct KeyClientOptions {
    /// the name of the client
    #[argh(positional)]
    pub(crate) name: String,
    /// what the client may do: run (agents), models, read (state, events and metrics), users (name its own), manage (models of machines), with commas between them
    #[argh(option, arg_name = "scopes", from_str_fn(scopes))]
    pub(crate) can: BTreeSet<Scope>,
}

/// Checks addresses, connections, versions, agents and models, and says what to do about each problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "doctor", help_triggers("-h", "--help"))]
pub(crate) struct Doctor {
    /// let this machine sleep for a minute, and see whether another one wakes it
    #[argh(switch)]
    pub(crate) sleep: bool,
}

/// Changes how much the daemon logs, until it is restarted.
#[derive(Clone, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "log-level",
    help_triggers("-h", "--help"),
    example = "astromeshctl log-level debug"
)]
pub(crate) struct LogLevelOptions {
    /// error, warn, info, debug, trace or off; target=level; or several of them with commas between
    #[argh(positional)]
    pub(crate) levels: String,
}

/// Exits with 0 if the daemon runs, else with 1. For the HEALTHCHECK of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "healthcheck", help_triggers("-h", "--help"))]
pub(crate) struct Healthcheck {}

/// Starts the node with this machine, or no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "service",
    help_triggers("-h", "--help"),
    example = "sudo astromeshctl service install"
)]
pub(crate) struct ServiceOptions {
    /// the command
    #[argh(subcommand)]
    pub(crate) command: ServiceCommand,
}

/// The commands of `service`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(crate) enum ServiceCommand {
    /// `service install`
    Install(ServiceInstall),
    /// `service remove`
    Remove(ServiceRemove),
}

/// Has the system start the node, in the mesh of this machine. Use sudo, or a terminal of the administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "install", help_triggers("-h", "--help"))]
pub(crate) struct ServiceInstall {}

/// Ends that. The node stays a member of its mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "remove", help_triggers("-h", "--help"))]
pub(crate) struct ServiceRemove {}

/// Prints a completion script for a shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "completion",
    help_triggers("-h", "--help"),
    example = "source <(astromeshctl completion bash)"
)]
pub(crate) struct CompletionOptions {
    /// bash, zsh or fish
    #[argh(positional)]
    pub(crate) shell: Shell,
}

/// A shell that completes command lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromArgValue)]
pub(crate) enum Shell {
    /// `bash`
    Bash,
    /// `zsh`
    Zsh,
    /// `fish`
    Fish,
}

fn seconds(text: &str) -> Result<Duration, String> {
    const LONGEST: f64 = 86_400.0;
    text.parse()
        .ok()
        .filter(|seconds| (0.001..=LONGEST).contains(seconds))
        .map(Duration::from_secs_f64)
        .ok_or_else(|| format!("expected seconds from 0.001 to {LONGEST}"))
}

fn span(text: &str) -> Result<f64, String> {
    let seconds = parse_seconds(text.trim()).filter(|seconds| seconds.is_finite());
    seconds.ok_or_else(|| "expected a time such as 30s, 15m, 2h or 1d".to_owned())
}

fn days(text: &str) -> Result<u32, String> {
    let days = text.parse().ok().filter(|days| (1..=400).contains(days));
    days.ok_or_else(|| "expected a number of days from 1 to 400".to_owned())
}

fn node_count(text: &str) -> Result<usize, String> {
    text.parse()
        .ok()
        .filter(|&nodes| nodes > 0)
        .ok_or_else(|| "expected a number of nodes, from 1".to_owned())
}

fn scopes(text: &str) -> Result<BTreeSet<Scope>, String> {
    let scopes = text.split(',').map(|scope| scope.trim().parse());
    let scopes: Result<_, maia::Invalid> = scopes.collect();
    scopes.map_err(|invalid| invalid.reason().to_owned())
}
