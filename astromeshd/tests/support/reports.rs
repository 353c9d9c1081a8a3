//! Reads what a node reports about itself and its mesh.

use super::get;
use astromesh_core::api::{
    MemberStatus, MeshHealth, MeshStatus, NodeServers, RequestList, RequestRecord, ServerList,
    SystemStatus,
};
use astromeshd::Daemon;
use serde_json::Value;

/// The responses of a node to `GET` requests without a token.
pub(crate) trait Reports {
    /// The body at `path`, whatever the status of the response.
    async fn get_text(&self, path: &str) -> String;

    /// The JSON at `path`, whatever the status of the response.
    async fn get_json(&self, path: &str) -> Value;

    /// The response to `/v1/system/status`.
    async fn status(&self) -> SystemStatus;

    /// The part of the status that only a member of a mesh has.
    async fn mesh_status(&self) -> MeshStatus {
        self.status().await.mesh.unwrap()
    }

    /// What the node knows about the member `name`.
    async fn member_status(&self, name: &str) -> MemberStatus {
        let mut members = self.mesh_status().await.members.into_iter();
        members.find(|member| member.name == name).unwrap()
    }

    /// The counter `name` of `requests.total` in the status, or 0.
    async fn request_count(&self, name: &str) -> u64 {
        let total = self.status().await.requests.total;
        total.get(name).copied().unwrap_or(0)
    }

    /// How many requests the node has rejected for `reason`.
    async fn rejections(&self, reason: &str) -> u64 {
        let rejected = self.status().await.requests.turned_away;
        rejected.get(reason).copied().unwrap_or(0)
    }

    /// The response to `/v1/mesh/health`.
    async fn health(&self) -> MeshHealth;

    /// The response to `/v1/mesh/servers`.
    async fn servers(&self) -> ServerList;

    /// The entry of the node itself in `servers`.
    async fn own_servers(&self) -> NodeServers;

    /// The records of requests that match `query`.
    async fn request_records(&self, query: &str) -> Vec<RequestRecord>;

    /// The text of all metrics.
    async fn metrics(&self) -> String {
        self.get_text("/metrics").await
    }

    /// The value of a series, which is named with all its labels.
    async fn metric(&self, series: &str) -> Option<f64> {
        let (metrics, start) = (self.metrics().await, format!("{series} "));
        let value = metrics.lines().find_map(|line| line.strip_prefix(&start))?;
        Some(value.parse().unwrap())
    }

    /// The sum of the counters whose lines have all these parts.
    async fn metric_sum(&self, parts: &[&str]) -> u64 {
        let mut sum = 0;
        for line in self.metrics().await.lines() {
            if parts.iter().all(|part| line.contains(part)) {
                sum += line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
            }
        }
        sum
    }
}

impl Reports for Daemon {
    async fn get_text(&self, path: &str) -> String {
        String::from_utf8(get(self, path).await.body).unwrap()
    }

    async fn get_json(&self, path: &str) -> Value {
        get(self, path).await.json().unwrap()
    }

    async fn status(&self) -> SystemStatus {
        get(self, "/v1/system/status").await.json().unwrap()
    }

    async fn health(&self) -> MeshHealth {
        get(self, "/v1/mesh/health").await.json().unwrap()
    }

    async fn servers(&self) -> ServerList {
        get(self, "/v1/mesh/servers").await.json().unwrap()
    }

    async fn own_servers(&self) -> NodeServers {
        let mut nodes = self.servers().await.nodes.into_iter();
        nodes.find(|it| it.node == self.name()).unwrap()
    }

    async fn request_records(&self, query: &str) -> Vec<RequestRecord> {
        let answer = get(self, &format!("/v1/mesh/requests?{query}")).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        answer.json::<RequestList>().unwrap().requests
    }
}
