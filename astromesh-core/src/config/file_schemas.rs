//! JSON Schemas of the configuration files. Only tests compile this module, and write the schemas to `docs/`.

use crate::config::agent::AgentSpec;
use crate::config::config_file::FileContent;
use crate::config::settings::RuntimeSpec;
use schemars::{Schema, SchemaGenerator};

/// The schema of `runtime.yaml`, as its types derive it.
pub fn runtime_file(generator: SchemaGenerator) -> Schema {
    generator.into_root_schema_for::<FileContent<RuntimeSpec>>()
}

/// The schema of an agent file, as its types derive it.
pub fn agent_file(generator: SchemaGenerator) -> Schema {
    generator.into_root_schema_for::<FileContent<AgentSpec>>()
}
