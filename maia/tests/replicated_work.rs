//! Jobs that outlive a member, and their store.

mod jobs;
mod lasting_jobs;
mod poison;
mod store;
