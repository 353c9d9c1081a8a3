//! Tests of the command line, with daemons that are real or answer from a script.

mod agent_formats;
mod arguments;
mod batch;
mod completion;
mod daemon;
mod exits;
mod health;
mod https;
mod key;
mod models;
mod nodes;
mod output;
mod processes;
mod pull;
mod reference;
mod releases;
mod requests;
mod restarts;
mod revocations;
mod run_model;
mod stage;
#[cfg(unix)]
mod terminal;
mod views;
mod watch;
#[cfg(unix)]
mod yield_machine;
