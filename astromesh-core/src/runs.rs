//! How the run of an agent has ended whose response has a successful status. The entry points, the health of agents, the records of
//! requests and `astromeshctl` all ask the same [`RunJudge`](judge::RunJudge).

pub mod body;
pub mod delta;
mod event;
pub mod judge;
pub mod watcher;
