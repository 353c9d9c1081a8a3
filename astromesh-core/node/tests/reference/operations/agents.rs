//! The operations for agents.

use crate::reference::bodies::{RunRequest, RunState};
use crate::reference::operation::{
    ANYTHING, Api, EVENTS, ErrorFormat, Group, JSON, OBJECT, Operation, TEXT, operation,
};
use crate::reference::schemas::{SchemaOf, read, written};
use astromesh_core::api::{Accepted, AgentList, AgentStatus, Deleted, DeletionReceipt, RunAnswer};
use serde_json::json;

const MCP: Api = Api {
    name: "MCP",
    url: "https://modelcontextprotocol.io/specification",
    errors: ErrorFormat::JsonRpc,
};

const OF_RUNS: &[&str] = &[
    "X-Request-Id",
    "X-Astromesh-Node",
    "X-Astromesh-Routed-To",
    "X-Astromesh-Attempts",
    "X-Astromesh-Queue-Ms",
    "X-Astromesh-Overhead-Ms",
    "X-Astromesh-Explain",
];

/// The server of an agent need only send `answer`, and the node passes its response on.
const ANSWER: SchemaOf = read::<RunAnswer>;

const ANSWER_OR_STATE: SchemaOf =
    |schemas| json!({"anyOf": [ANSWER(schemas), written::<RunState>(schemas)]});

fn of_agent(operation: Operation) -> Operation {
    operation.in_path("name", "The name of the agent.", "echo")
}

fn of_run(operation: Operation) -> Operation {
    operation
        .in_path("id", "The id of a background run.", "run_1")
        .see("guides/agents.md#background-runs")
        .errors_as(ErrorFormat::OpenAi)
        .error("404", "The client has no run with this id.")
        .error(
            "503",
            "The node has no folder for batches or leaves the mesh, or the machines with a copy of the run do not answer.",
        )
}

fn of_channel(operation: Operation) -> Operation {
    operation
        .signed()
        .in_path(
            "name",
            "The name of the channel in `spec.channels`.",
            "webhook",
        )
        .error("404", "This node has no such channel.")
}

/// Adds the errors of a run.
fn running(operation: Operation) -> Operation {
    operation
        .errors_as(ErrorFormat::Run)
        .error("409", "Nothing was run, because the earlier runs of the session have not ended within the timeout of the agent.")
        .error("429", "All nodes that host the agent are full, or the model server has reached its rate limit.")
        .error("502", "The agent failed. Or its node failed after it had received the request, so the outcome is unknown. A run that may have acted also gets this status in place of 429 and 503.")
        .error("503", "No node that hosts the agent can be reached, or this node accepts no requests now.")
        .error("504", "The agent or its node did not answer in time.")
        .error("508", "Five runs of agents have called each other.")
}

pub(super) fn agents() -> Group {
    let operations = vec![
        operation("GET /v1/agents", "list_agents", "List the agents of all nodes")
            .returns::<AgentList>("The agents."),
        of_agent(operation("GET /v1/agents/{name}", "get_agent", "Describe an agent"))
            .returns::<AgentStatus>("The agent, and the nodes that host it.")
            .error("404", "No node has the agent.")
            .error("503", "Nodes have the agent, but none can run it now."),
        running(of_agent(operation("POST /v1/agents/{name}/run", "run_agent", "Run an agent")))
            .about("The node forwards the request to a node that hosts the agent. If the agent has its own server, the response of that server is passed on, also if it is an error with another status.")
            .see("guides/agents.md#call-an-agent")
            .headers(
                &["X-Request-Id", "Idempotency-Key", "X-Astromesh-Explain", "X-Astromesh-Session", "X-Astromesh-Depth", "X-OpenWebUI-User-Name"],
                OF_RUNS,
            )
            .takes::<RunRequest>()
            .example(json!({"query": "hello, mesh"}))
            .responds(
                200,
                "The answer, or the state of a background run. With `stream`, events with `delta` or `step` come first, then the answer and `[DONE]`. The stream of a failed run ends with `detail`.",
                &[(JSON, ANSWER_OR_STATE), (EVENTS, ANYTHING)],
            )
            .error("404", "No node has the agent.")
            .error("507", "The node has no room for a background run."),
        of_agent(operation("DELETE /v1/agents/{name}/sessions/{id}", "delete_session", "Delete a session of the client on all nodes"))
            .see("operations/data.md#delete-it")
            .in_path("id", "The `session_id`.", "my-session")
            .returns::<DeletionReceipt>("What each node has deleted. An unknown session is no error.")
            .error("503", "A node cannot delete the session from its disk, or from the session store."),
        of_run(operation("GET /v1/runs/{id}", "get_run", "Get the state and the answer of a background run"))
            .returns::<RunState>("The run."),
        of_run(operation("POST /v1/runs/{id}/cancel", "cancel_run", "Stop a background run"))
            .returns::<RunState>("The run.")
            .error("507", "The node cannot write to its disk."),
        of_run(operation("DELETE /v1/runs/{id}", "delete_run", "Delete a background run and its answer"))
            .returns::<Deleted>("The run is deleted.")
            .error("507", "The node cannot write to its disk."),
        operation("POST /mcp", "call_mcp", "List and run the agents as MCP tools")
            .about("The transport is Streamable HTTP. Each agent of the mesh is a tool, and the server has no resources and no prompts.")
            .follows(MCP)
            .takes_as(JSON, OBJECT)
            .example(json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "echo", "arguments": {"query": "hello"}}}))
            .responds(200, "The result or the error of the call.", &[(JSON, ANYTHING), (EVENTS, ANYTHING)])
            .responds(202, "A notification was accepted.", &[]),
        running(of_channel(operation("POST /v1/channels/{name}", "send_message", "Run the agent of a channel for a signed message")))
            .about("The signature takes the place of a token. Slack, GitHub and WhatsApp sign with their own headers. If the channel has a callback, the node posts a `ChannelAnswer` to it.")
            .see("guides/chat-services.md#your-own-program")
            .headers(&["X-Astromesh-Timestamp", "X-Astromesh-Signature"], OF_RUNS)
            .takes_as(JSON, OBJECT)
            .example(json!({"query": "hello"}))
            .responds(200, "The answer, or the text that a chat service expects.", &[(JSON, ANSWER), ("text/plain", TEXT)])
            .responds(202, "The answer goes to the callback.", &[(JSON, written::<Accepted>)])
            .error("401", "The signature is missing, wrong or too old."),
        of_channel(operation("GET /v1/channels/{name}", "verify_channel", "Confirm the address of a channel to WhatsApp"))
            .see("guides/chat-services.md#set-up-a-chat-service")
            .in_query("hub.mode", "`subscribe`", json!({"type": "string"}))
            .in_query("hub.verify_token", "The text in the variable that `verify_token_env` names.", json!({"type": "string"}))
            .in_query("hub.challenge", "The text for the response.", json!({"type": "string"}))
            .responds(200, "The challenge.", &[("text/plain", TEXT)])
            .error("403", "The verify token is wrong.")
            .error("405", "The channel has no verify token."),
    ];
    Group {
        tag: "agents",
        title: "Agents",
        description: "Any node accepts a request for any agent of the mesh.",
        operations,
    }
}
