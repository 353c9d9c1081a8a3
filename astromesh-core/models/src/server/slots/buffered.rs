//! Whether a server runs several answers at once that it sends in one piece, as Ollama does with tool calls. Such streams cannot be counted
//! while they flow. But a server with one slot ends its answers in their order, and needs some time for each.

use std::time::Duration;
use tokio::time::Instant;

/// After so many answers in their order, the server counts as having one slot.
const FIRST_TRIAL_ANSWERS: u32 = 6;

/// The same once two answers have run side by side. Those of a similar length end in their order on any server.
const LATER_TRIAL_ANSWERS: u32 = 64;

/// No model reads a prompt and writes a tool call in this time.
const SAME_MOMENT: Duration = Duration::from_millis(20);

/// Requests that are sent closer together may begin in either order.
const CLEAR_LEAD: Duration = Duration::from_millis(100);

/// When a server gets another trial.
const TRIAL_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// What the ends of such answers have shown for one model.
#[derive(Debug, Default)]
pub(crate) struct BufferedAnswers {
    /// When the present trial began, and how many more answers in their order end it.
    trial: Option<(Instant, u32)>,
    last_end: Option<Instant>,
}

impl BufferedAnswers {
    /// The answer to a request that was `sent` then is complete. `oldest_open` is when the oldest of the others was sent.
    pub(crate) fn ended(&mut self, sent: Instant, oldest_open: Option<Instant>, is_buffered: bool) {
        let now = Instant::now();
        let end_beside = self
            .last_end
            .replace(now)
            .filter(|end| *end > sent + CLEAR_LEAD);
        self.trial
            .take_if(|(start, left)| *left == 0 && start.elapsed() >= TRIAL_INTERVAL);
        if is_buffered {
            self.trial.get_or_insert((now, FIRST_TRIAL_ANSWERS));
        }
        let Some((_, left)) = &mut self.trial else {
            return;
        };
        let has_overtaken = oldest_open.is_some_and(|other| other + CLEAR_LEAD <= sent);
        if has_overtaken || end_beside.is_some_and(|end| now - end < SAME_MOMENT) {
            *left = LATER_TRIAL_ANSWERS;
        } else if end_beside.is_some() {
            *left = left.saturating_sub(1);
        }
    }

    pub(crate) fn may_run_several(&self) -> bool {
        self.trial.is_some_and(|(_, left)| left > 0)
    }
}
