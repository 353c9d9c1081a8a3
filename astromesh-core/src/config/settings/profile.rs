//! The profiles in `profiles/`. They are built in, so that a node starts without a file.

/// The names and texts of all profiles.
pub(super) const PROFILES: [(&str, &str); 7] = [
    ("full", include_str!("../../../../profiles/full.yaml")),
    ("gateway", include_str!("../../../../profiles/gateway.yaml")),
    ("worker", include_str!("../../../../profiles/worker.yaml")),
    (
        "inference",
        include_str!("../../../../profiles/inference.yaml"),
    ),
    (
        "mesh-gateway",
        include_str!("../../../../profiles/mesh-gateway.yaml"),
    ),
    (
        "mesh-worker",
        include_str!("../../../../profiles/mesh-worker.yaml"),
    ),
    (
        "mesh-inference",
        include_str!("../../../../profiles/mesh-inference.yaml"),
    ),
];
