# shellcheck shell=bash
# The parts that check what users install: the programs for other systems, the packages and the image. Sourced by .ci/run.

declare scratch # a temporary folder, from .ci/steps.sh

part_other_systems() {
    step 'everything type-checks for Windows' type_check x86_64-pc-windows-gnu
    step 'everything type-checks for macOS' type_check aarch64-apple-darwin
}

part_windows() {
    step 'Windows programs under Wine' optional 'Windows programs: Wine or Rust for Windows cannot be installed' tests/packaging/windows.sh
}

part_kubernetes() {
    # The test reports what is missing.
    helm_tool || true
    command -v kubectl >/dev/null || conda_tool kubernetes-client=1.34.3 || true
    step 'Kubernetes manifests and chart' tests/kubernetes/manifests.sh
}

# Kubernetes 1.35 does not start with cgroup v1.
part_cluster() {
    # The test reports what is missing.
    apt_tools busybox:busybox-static ip:iproute2 iptables openssl strip:binutils /usr/bin/python3:python3 || true
    helm_tool || true
    conda_tool kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 coredns=1.8.4 \
        cni-plugins=1.3.0 jq || true
    step 'compilation of the programs' cargo test --locked --workspace --no-run
    step 'a real Kubernetes' optional 'a real Kubernetes: it needs root, Docker, cgroup v1 and conda-forge' tests/kubernetes/run
}

part_debian() {
    cargo_tool cargo-deb@3.8.0
    # The test reports what is missing.
    apt_tools ip:iproute2 mmdebstrap || true
    step 'Debian package' unoptimized \
        optional 'the Debian package: it needs root, dpkg, and a machine without Astromesh' tests/packaging/package.sh
}

part_wheel() {
    step 'Python package' unoptimized tests/packaging/wheel.sh
}

part_containers() {
    if ! docker info >/dev/null 2>&1; then
        not_run 'containers: Docker does not run here'
        return
    fi
    [ -n "${ASTROMESH_IMAGE:-}" ] || profile_tools
    # The tests report what is missing.
    apt_tools busybox:busybox-static curl promtool:prometheus || true
    if ! { docker compose version && docker buildx version; } 2>/dev/null; then
        if conda_tool docker-compose=5.5.1 && buildx_tool; then
            # The folder for the plugins lacks the user's contexts, which say where the engine is.
            local engine
            engine=$(docker context inspect --format '{{.Endpoints.docker.Host}}')
            local -x DOCKER_HOST=$engine DOCKER_CONFIG=$scratch/docker
            docker_plugin compose docker-compose
            docker_plugin buildx docker-buildx
        else
            docker compose version 2>/dev/null || apt_tools docker-compose || true
        fi
    fi
    step 'containers' optional 'containers: Docker Compose cannot be installed' tests/containers/test.sh
}

part_release() {
    local PATH=$PATH version folder=target/release-check
    if ! docker info >/dev/null 2>&1; then
        not_run 'the files of a release: they need Docker'
        return
    fi
    if ! rustup target add x86_64-pc-windows-gnu aarch64-apple-darwin 2>/dev/null; then
        if ! rust_source; then
            not_run 'the files of a release: rustup cannot add the targets, and micromamba cannot install rust-src'
            return
        fi
        local -x BUILD_STD=1
    fi
    apt_tools busybox:busybox-static curl
    cargo_tool cargo-deb@3.8.0
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
    rm -rf "$folder"
    step 'files of a release' unoptimized recipes/release.sh "$version" "$folder"
}

# unoptimized COMMAND...: for checks of how the programs are packed. The part `containers` tests the programs as they are distributed.
unoptimized() {
    RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/unoptimized-rustc.sh \
        CARGO_PROFILE_DIST_OPT_LEVEL=0 CARGO_PROFILE_DIST_LTO=off CARGO_PROFILE_DIST_CODEGEN_UNITS=16 "$@"
}

profile_tools() {
    { apt_tools curl && llvm_profdata; } || not_run 'the optimization with a profile: it needs curl and llvm-profdata'
}

# type_check TARGET: nothing is linked, so the C parts need no compiler for the other system.
type_check() {
    local PATH=$PATH name=${1//-/_} check=(cargo check)
    if ! rustup target add "$1" 2>/dev/null; then
        # Cargo then builds the standard library from its source, which is an unstable option.
        if ! rust_source; then
            not_run "the type check for $1: rustup cannot add the target, and micromamba cannot install rust-src"
            return
        fi
        check=(RUSTC_BOOTSTRAP=1 cargo check -Zbuild-std --target-dir target/other-systems)
    fi
    env "CC_$name=true" "CXX_$name=true" "AR_$name=true" "${check[@]}" --locked --workspace --all-targets --target "$1"
}
