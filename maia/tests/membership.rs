//! How nodes join, leave and restart, and how their member lists converge.

mod cables;
mod cycles;
mod ghosts;
mod join;
mod kept_ids;
mod large;
mod leaving;
mod partition;
mod readiness;
mod restart;
mod returns;
mod seed_names;
mod trying;
mod two_meshes;
