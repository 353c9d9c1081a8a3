//! The log of a run that calls tools: the answers of its model, and the results of the tools. Other nodes have copies of it, which they
//! get and keep as they do those of sessions. Its limits are its own, because a part of a log is worth nothing.
//!
//! If the node of a run dies, another one does the same run with the logged answers and results, and goes on where the log ends. This
//! happens once: if that node dies, too, the run may be the reason. Whether it may call tools that act is decided in
//! [`takeover`](crate::sessions::takeover).

use crate::model_agent::model_answer::{MAX_CALLS, ToolCall};
use crate::run::Run;
use crate::run::history_message::HistoryMessage;
use crate::run::session_key::SessionKey;
use crate::sessions::member_message::Provers;
use crate::sessions::memory::AgentMemory;
use crate::sessions::replicated_store::ReplicatedStore;
use crate::sessions::run_logs::{key, provers};
use crate::sessions::takeover::{Right, Takeovers};
use crate::sessions::turn_list::TurnId;
use astromesh_core::api::Usage;
use astromesh_core::identity::client_name::ClientName;
use maia::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, VecDeque};
use std::mem::replace;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::sleep;

/// How long the copies of a log are kept if the run was cut off. The reason may be that this node stops, or that the gateway restarts,
/// which then waits up to 6 s for deletions.
const CUT_OFF_TTL: Duration = Duration::from_secs(16);

/// The log of one run. Dropping it removes all copies.
#[derive(Debug)]
pub(crate) struct RunLog {
    logs: Arc<ReplicatedStore>,
    /// `None` if no other node would go on with the run.
    key: Option<SessionKey>,
    client: ClientName,
    /// The last entry. `None` if there will be no more.
    last: Mutex<Option<TurnId>>,
    has_ended: AtomicBool,
    permission: Permission,
    /// Whether the run is resumed, and no node has its whole log.
    pub(crate) is_lost: bool,
}

/// Whether a run may call tools that act.
#[derive(Debug)]
enum Permission {
    /// No other attempt at the run can.
    Granted,
    /// It may until another attempt takes over.
    Revocable(Right),
    /// The first attempt may still act.
    Denied,
}

/// An entry of the log.
#[derive(Debug, Deserialize, Serialize)]
enum LogEntry {
    Begin,
    /// The same for a run whose tools can act. Release 0.2.0 does not resume it, because it would ask for no proof.
    BeginAt(Provers),
    Answer(LoggedAnswer),
    /// The result of the call at this place in the last answer.
    Result(usize, ToolResult),
}

/// An answer of the model that calls tools, and what the run was like then.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct LoggedAnswer {
    pub(crate) message: HistoryMessage,
    pub(crate) calls: Vec<ToolCall>,
    /// The name of the node that calls the tools.
    pub(crate) node: String,
    #[serde(flatten)]
    pub(crate) progress: RunProgress,
    /// The steps since the last results.
    pub(crate) steps: Vec<Value>,
    /// The results of the calls that have ended, by their places.
    #[serde(skip)]
    pub(crate) results: BTreeMap<usize, ToolResult>,
}

/// How far a run has come.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct RunProgress {
    pub(crate) plan: Option<String>,
    /// The message of the model with the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plan_message: Option<Map<String, Value>>,
    pub(crate) model_calls: u32,
    /// The model's name for itself, or else the agent's name for it.
    pub(crate) model_name: String,
    pub(crate) usage: Usage,
}

/// The result of a tool for the model, and the step of the answer.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ToolResult {
    pub(crate) text: String,
    pub(crate) step: Value,
    /// Whether the call is known not to have acted.
    pub(crate) is_harmless: bool,
}

impl RunLog {
    /// Opens the log of a run, if it `needs_log`. Returns it with what an earlier attempt has done. A resumed run takes over here.
    pub(crate) async fn open(
        memory: &AgentMemory,
        run: &Run,
        needs_log: bool,
    ) -> (Self, VecDeque<LoggedAnswer>) {
        let (logs, id) = (&memory.run_logs, run.id().filter(|_| needs_log));
        let is_resumed = id.is_some() && run.is_resumed();
        let id = id.filter(|_| logs.copies().is_some());
        let key = id.map(|id| key(&run.session.agent, id));
        let (mut answers, mut permission) = (None, Permission::Granted);
        if let Some(key) = key.as_ref().filter(|_| is_resumed) {
            logs.update(key).await;
            let log = logs.turns(key);
            let proven = match provers(&log) {
                Some(provers) => memory.takeovers.take_over(key, &provers).await,
                None => None,
            };
            if proven.is_none() {
                permission = Permission::Denied;
            }
            let log = proven.unwrap_or(log);
            answers = replay(log.turns().flatten()).filter(|_| log.is_whole());
        }
        let log = Self {
            logs: Arc::clone(logs),
            key,
            client: run.client.clone(),
            last: Mutex::new((!is_resumed).then(TurnId::default)),
            has_ended: AtomicBool::default(),
            permission,
            is_lost: is_resumed && answers.is_none(),
        };
        (log, answers.unwrap_or_default())
    }

    /// Lets another attempt take over the right to act. Call this before [`begin`](Self::begin), if the run has tools that can act.
    pub(crate) fn allow_takeover(&mut self, takeovers: &Arc<Takeovers>) {
        let key = self.key.as_ref().filter(|_| self.last.lock().is_some());
        if let Some(right) = key.and_then(|key| takeovers.begin(key)) {
            self.permission = Permission::Revocable(right);
        }
    }

    /// Tells other nodes that the run has begun. Without this, they could not know that no tool was called.
    pub(crate) async fn begin(&self) {
        let entry = || match &self.permission {
            Permission::Revocable(right) => LogEntry::BeginAt(right.provers()),
            Permission::Granted | Permission::Denied => LogEntry::Begin,
        };
        self.add(entry).await;
    }

    /// Logs an answer of the model, before its tools are called. Fails with the reason if they `can_act`, and this attempt must not.
    pub(crate) async fn add_answer(
        &self,
        answer: &LoggedAnswer,
        can_act: bool,
    ) -> Result<(), &'static str> {
        let copied_to = self.add(|| LogEntry::Answer(answer.clone())).await;
        match &self.permission {
            Permission::Revocable(right) if can_act && !right.may_act(&copied_to).await => {
                Err("another node has taken the run over, and may act")
            }
            Permission::Denied if can_act => Err(
                "the node that began the run does not answer, and nothing proves that it has ended, so it may still act",
            ),
            _ => Ok(()),
        }
    }

    /// Logs the result of the call at this place in the last answer.
    pub(crate) async fn add_result(&self, place: usize, result: &ToolResult) {
        self.add(|| LogEntry::Result(place, result.clone())).await;
    }

    /// The run has an answer or has failed, so no other node will go on with it.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Returns the nodes that have confirmed the entry.
    async fn add(&self, entry: impl FnOnce() -> LogEntry) -> Vec<NodeId> {
        let (Some(key), Some(last)) = (&self.key, *self.last.lock()) else {
            return Vec::new();
        };
        let entry = vec![HistoryMessage::new(&entry())];
        let added = self.logs.push_after(key, last, &self.client, entry);
        *self.last.lock() = added;
        if added.is_some() {
            return self.logs.copy_last(key).await;
        }
        if let Permission::Revocable(right) = &self.permission {
            right.lose_log();
        }
        log::info!(
            "agent {}: if this node stops, no other one can go on with a run: there is no memory for its log",
            key.agent
        );
        // Otherwise, another node would take the beginning for all that the run has done.
        self.logs.remove(key, last).await;
        Vec::new()
    }
}

impl Drop for RunLog {
    fn drop(&mut self) {
        if let (Some(key), Ok(runtime)) = (self.key.take(), Handle::try_current()) {
            let logs = Arc::clone(&self.logs);
            let last = self.last.lock().unwrap_or_default();
            let has_ended = self.has_ended.load(Ordering::Relaxed);
            let permission = replace(&mut self.permission, Permission::Denied);
            runtime.spawn(async move {
                if !has_ended {
                    if let Permission::Revocable(right) = &permission {
                        right.cut_off();
                    }
                    sleep(CUT_OFF_TTL).await;
                }
                drop(permission);
                logs.remove(&key, last).await;
            });
        }
    }
}

/// The answers in a log, with the results of their calls. `None` if entries are missing.
fn replay<'a>(
    mut entries: impl Iterator<Item = &'a HistoryMessage>,
) -> Option<VecDeque<LoggedAnswer>> {
    let (LogEntry::Begin | LogEntry::BeginAt(_)) = entries.next()?.parse()? else {
        return None;
    };
    let mut answers = VecDeque::<LoggedAnswer>::new();
    for entry in entries {
        match entry.parse()? {
            LogEntry::Begin | LogEntry::BeginAt(_) => return None,
            LogEntry::Answer(answer) => {
                if answers
                    .back()
                    .is_some_and(|last| last.open_calls().next().is_some())
                {
                    return None;
                }
                answers.push_back(answer);
            }
            LogEntry::Result(place, result) => {
                answers.back_mut()?.results.insert(place, result);
            }
        }
    }
    Some(answers)
}

impl LoggedAnswer {
    /// The calls that have no result.
    pub(crate) fn open_calls(&self) -> impl Iterator<Item = &ToolCall> {
        let calls = self.calls.iter().take(MAX_CALLS).enumerate();
        let open = calls.filter(|(place, _)| !self.results.contains_key(place));
        open.map(|(_, call)| call)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::run_logs::{MAX_BYTES, logs};
    use astromesh_core::config::settings::HttpLimits;
    use maia::Label;
    use serde_json::json as value;

    fn answer(calls: usize) -> LogEntry {
        let call = |place: usize| ToolCall {
            id: place.to_string(),
            name: format!("tool {place}"),
            arguments: "{}".to_owned(),
        };
        LogEntry::Answer(LoggedAnswer {
            message: HistoryMessage::text("assistant", "I look"),
            calls: (0..calls).map(call).collect(),
            node: "one".to_owned(),
            progress: RunProgress {
                plan: None,
                plan_message: None,
                model_calls: 1,
                model_name: "m".to_owned(),
                usage: Usage::default(),
            },
            steps: Vec::new(),
            results: BTreeMap::new(),
        })
    }

    fn result(place: usize) -> LogEntry {
        let (text, step) = (place.to_string(), value!({}));
        LogEntry::Result(
            place,
            ToolResult {
                text,
                step,
                is_harmless: false,
            },
        )
    }

    /// The names of the open calls of each answer.
    fn open(entries: &[LogEntry]) -> Option<Vec<Vec<String>>> {
        let entries: Vec<_> = entries.iter().map(HistoryMessage::new).collect();
        let names = |answer: LoggedAnswer| {
            let calls = answer.open_calls().map(|call| call.name.clone());
            calls.collect()
        };
        Some(replay(entries.iter())?.into_iter().map(names).collect())
    }

    fn log(limits: &HttpLimits) -> RunLog {
        let agent = Label::new("ana").expect("a valid name");
        RunLog {
            logs: Arc::new(logs(limits)),
            key: Some(key(&agent, "7")),
            client: ClientName::default(),
            last: Mutex::new(Some(TurnId::default())),
            has_ended: AtomicBool::default(),
            permission: Permission::Granted,
            is_lost: false,
        }
    }

    /// Logs calls with results of 60,000 bytes. Returns how many answers another node would get.
    async fn write(log: &RunLog, calls: usize) -> Option<usize> {
        log.begin().await;
        for _ in 0..calls {
            let (text, step) = ("x".repeat(60_000), value!({}));
            log.add(|| answer(1)).await;
            log.add_result(
                0,
                &ToolResult {
                    text,
                    step,
                    is_harmless: false,
                },
            )
            .await;
        }
        let kept = log.logs.turns(log.key.as_ref()?);
        Some(replay(kept.turns().flatten())?.len())
    }

    #[tokio::test]
    async fn a_log_is_whole_or_removed() {
        let limits = HttpLimits::default();
        let most = MAX_BYTES / 60_000;
        assert_eq!(write(&log(&limits), most - 1).await, Some(most - 1));
        assert_eq!(write(&log(&limits), most + 1).await, None);
        let few = HttpLimits {
            all_sessions_bytes: 1_000_000,
            ..limits
        };
        assert_eq!(write(&log(&few), 10).await, Some(10));
        assert_eq!(write(&log(&few), 20).await, None, "the memory is full");
    }

    #[test]
    fn a_log_tells_which_calls_are_open() {
        let begin = || LogEntry::Begin;
        assert_eq!(open(&[begin()]), Some(vec![]));
        let entries = [
            begin(),
            answer(1),
            result(0),
            answer(3),
            result(2),
            result(0),
        ];
        assert_eq!(
            open(&entries),
            Some(vec![vec![], vec!["tool 1".to_owned()]])
        );
    }

    #[test]
    fn an_incomplete_log_is_not_used() {
        let begin = || LogEntry::Begin;
        assert_eq!(open(&[]), None);
        assert_eq!(open(&[answer(1)]), None, "the beginning exceeded a limit");
        assert_eq!(open(&[begin(), answer(2), result(0), answer(1)]), None);
        assert_eq!(open(&[begin(), result(0)]), None);
        let unknown = HistoryMessage::new(&value!({"Pause": 1}));
        let entries = [HistoryMessage::new(&begin()), unknown];
        assert!(replay(entries.iter()).is_none(), "of a later release");
    }
}
