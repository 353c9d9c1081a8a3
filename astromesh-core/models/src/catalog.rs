//! What a model server has.

pub(crate) mod model_list;
pub(crate) mod model_states;
pub(crate) mod names;
pub(crate) mod refresh;
