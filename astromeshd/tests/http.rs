//! Connections, limits and access at the port of one node.

mod bounds;
mod cross_origin;
#[cfg(unix)]
mod foreign_page;
mod hangups;
mod limits;
mod long_texts;
mod refusals;
mod smuggling;
mod tokens;
mod usual_mistakes;
