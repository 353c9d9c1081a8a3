//! When a member becomes suspect or dead, and when it must not.

mod busy;
mod failure_detector;
mod late_answers;
mod mixed_timers;
mod starved;
mod suspicion;
mod unreached;
