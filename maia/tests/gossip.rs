//! What nodes publish and exchange, how they merge it, and what that costs.

mod commands;
mod exchange;
mod guide_figures;
mod idle_cost;
mod merge;
mod merge_all;
mod merge_policy;
