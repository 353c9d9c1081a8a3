//! Which drains outlast a restart of their node.

use crate::stage::daemons::{local_url, run_cli_at, start_in};
use tempfile::TempDir;

#[tokio::test(flavor = "multi_thread")]
async fn only_a_drain_that_persists_outlasts_a_restart_and_only_undrain_ends_it() {
    let home = TempDir::new().expect("a folder");
    for (commands, is_drained) in [
        (&["mesh drain --reason gpu"][..], false),
        (&["mesh drain --reason gpu --persist"], true),
        (&["yield", "yield --end"], true),
        (&["mesh leave", "mesh join"], true),
        (&["mesh undrain"], false),
    ] {
        let node = start_in(home.path(), "one", &[], &[]).await;
        for command in commands {
            let output = run_cli_at(&local_url(&node), command).await;
            assert_eq!(output.code, 0, "{command}: {output:?}");
        }
        if is_drained {
            let status = run_cli_at(&local_url(&node), "mesh status").await.stdout;
            assert!(status.contains("one drained for"), "{commands:?}: {status}");
        }
        node.kill().await;
        let node = start_in(home.path(), "one", &[], &[]).await;
        let status = run_cli_at(&local_url(&node), "mesh status").await.stdout;
        assert_eq!(
            status.contains("one drained for") && status.contains("gpu"),
            is_drained,
            "{commands:?}: {status}"
        );
        let agents = run_cli_at(&local_url(&node), "agents").await.stdout;
        assert_eq!(agents.contains("down"), is_drained, "{agents}");
        node.kill().await;
    }
}
