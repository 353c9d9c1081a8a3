//! Assembles the OpenAPI document.

use super::bodies::{AnthropicError, Error, JsonRpcError, OllamaError, OpenAiError};
use super::headers::{HEADERS, Header};
use super::operation::{Content, ErrorFormat, Group, JSON, OBJECT, Operation};
use super::operations;
use super::schemas::{SchemaOf, Schemas, read, written};
use astromesh_core::api::{ChannelAnswer, ChoiceReason, MeshEvent};
use astromesh_server::access::Access;
use serde_json::{Map, Value, json};

const INTRODUCTION: &str = "The HTTP API of an Astromesh node. Any node accepts requests for all agents and models of its mesh.

A mesh without a key needs no credentials, and accepts only callers in private networks. In a mesh with a key, clients send a token \
with the scope of the operation.

Operations with `externalDocs` follow the API of others, and name only what a node adds. Operations and headers with `x-internal` are \
for nodes. Later releases add fields, so clients must ignore those that they do not know.";

/// Returns the parts of the document, in the order in which people read them.
fn parts() -> [(&'static str, Value); 6] {
    let (groups, mut schemas) = (operations::groups(), Schemas::new());
    let (mut paths, mut errors) = (Map::new(), Map::new());
    for group in &groups {
        for operation in &group.operations {
            let methods = paths.entry(operation.path).or_insert(json!({}));
            methods[operation.method.to_lowercase()] = describe(operation, group, &mut schemas);
            let format = operation.error_format;
            errors.insert(error_name(format), error_response(format, &mut schemas));
        }
    }
    // Only descriptions name these: they are in events, in a header, and in the request to a callback.
    for schema in [
        written::<MeshEvent>,
        written::<ChoiceReason>,
        written::<ChannelAnswer>,
    ] {
        schema(&mut schemas);
    }
    let tag = |group: &Group| json!({"name": group.tag, "description": group.description});
    [
        ("openapi", json!("3.1.0")),
        (
            "info",
            json!({
                "title": "Astromesh",
                "version": env!("CARGO_PKG_VERSION"),
                "description": INTRODUCTION,
                "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
            }),
        ),
        (
            "servers",
            json!([{"url": "/", "description": "The node that serves this document."}]),
        ),
        ("tags", groups.iter().map(tag).collect()),
        ("paths", paths.into()),
        (
            "components",
            json!({
                "securitySchemes": security_schemes(),
                "parameters": header_components(Header::parameter),
                "headers": header_components(Header::of_response),
                "responses": errors,
                "schemas": schemas.into_definitions(),
            }),
        ),
    ]
}

/// Returns the document as JSON.
pub(super) fn document() -> String {
    let parts = parts().map(|(name, mut part)| {
        part.sort_all_objects();
        format!("\"{name}\": {}", indented(&part, 1))
    });
    format!("{{\n {}\n}}\n", parts.join(",\n "))
}

/// Writes each response and each field on one line. Full indentation would make the file half as large again.
fn indented(value: &Value, depth: usize) -> String {
    const DEEPEST: usize = 4;
    let Some(object) = value.as_object().filter(|_| depth <= DEEPEST) else {
        return value.to_string();
    };
    let indent = " ".repeat(depth);
    let line = |(key, value): (&String, _)| {
        format!("{indent} {}: {}", json!(key), indented(value, depth + 1))
    };
    let lines: Vec<_> = object.iter().map(line).collect();
    format!("{{\n{}\n{indent}}}", lines.join(",\n"))
}

fn security_schemes() -> Value {
    json!({
        "token": {"type": "http", "scheme": "bearer", "description": "A token from `astromeshctl key client NAME --can SCOPES`."},
        "apiKey": {"type": "apiKey", "in": "header", "name": "X-Api-Key", "description": "The same token, as clients of Anthropic send it."},
        "password": {"type": "http", "scheme": "basic", "description": "The same token as the password, as browsers send it."},
        "meshKey": {"type": "mutualTLS", "description": "TLS with a raw public key that is derived from the mesh key, as nodes and `astromeshctl` use it. It permits all operations."},
        "joinCode": {"type": "mutualTLS", "description": "TLS with the temporary key that is derived from a join code."},
    })
}

fn security(operation: &Operation) -> Value {
    match operation.access() {
        Access::Anyone => json!([]),
        Access::Client(scope) => {
            let scope = [scope.as_str()];
            json!([{"token": scope}, {"apiKey": scope}, {"password": scope}])
        }
        Access::AnyClient => json!([{"token": []}, {"apiKey": []}, {"password": []}]),
        Access::MeshKey => json!([{"meshKey": []}]),
        Access::Invited => json!([{"joinCode": []}]),
    }
}

fn header_components(describe: fn(&Header) -> Option<Value>) -> Map<String, Value> {
    let named = |header: &Header| Some((header.name.to_owned(), describe(header)?));
    HEADERS.iter().filter_map(named).collect()
}

fn reference(kind: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

fn response_headers(names: &[&str]) -> Value {
    let named = |name: &&str| (name.to_string(), reference("headers", name));
    Value::Object(names.iter().map(named).collect())
}

fn content(content: &Content, schemas: &mut Schemas) -> Value {
    let types = content.iter();
    Value::Object(
        types
            .map(|(name, schema)| (name.to_string(), json!({"schema": schema(schemas)})))
            .collect(),
    )
}

fn describe(operation: &Operation, group: &Group, schemas: &mut Schemas) -> Value {
    let mut object = json!({
        "operationId": operation.id,
        "summary": operation.summary,
        "tags": [group.tag],
        "security": security(operation),
        "responses": responses(operation, schemas),
    });
    let description = description(operation);
    if !description.is_empty() {
        object["description"] = description.into();
    }
    if group.is_internal() {
        object["x-internal"] = true.into();
    }
    if let Some(api) = operation.follows {
        object["externalDocs"] =
            json!({"description": format!("The API of {}", api.name), "url": api.url});
    }
    let headers = operation.request_headers.iter();
    let mut parameters = operation.parameters.clone();
    parameters.extend(headers.map(|name| reference("parameters", name)));
    if !parameters.is_empty() {
        object["parameters"] = parameters.into();
    }
    if !operation.body.is_empty() {
        let mut content = content(&operation.body, schemas);
        if let Some(example) = &operation.example {
            content[JSON]["example"] = example.clone();
        }
        object["requestBody"] = json!({"required": true, "content": content});
    }
    object
}

fn description(operation: &Operation) -> String {
    let mut sentences = vec![operation.description.to_owned()];
    if let Some(service) = operation.route().service {
        sentences.push(format!("The node needs the service `{service}`."));
    }
    if let Some(page) = operation.page {
        let page = format!("docs/{page}").replace("docs/../", "");
        sentences.push(format!("The manual says more in {page}."));
    }
    sentences.join(" ").trim().to_owned()
}

/// The errors that the checks before a handler return, and those of reading a body.
fn common_errors(operation: &Operation) -> Vec<(&'static str, &'static str)> {
    let mut errors = vec![
        ("400", "The request is invalid."),
        ("403", "The caller may not do this."),
    ];
    if operation.access() != Access::Anyone {
        errors.push(("401", "The credentials are missing or invalid."));
    }
    if operation.route().service.is_some() {
        errors.push(("404", "The node lacks the service."));
    }
    if !operation.body.is_empty() {
        errors.extend([
            ("408", "The body did not arrive in time."),
            ("413", "The body is too large."),
            ("503", "The node has no memory for the body now."),
        ]);
    }
    let is_in_range = |status: &str| {
        operation
            .errors
            .contains_key(&*format!("{}XX", &status[..1]))
    };
    errors.retain(|(status, _)| !is_in_range(status));
    errors
}

fn responses(operation: &Operation, schemas: &mut Schemas) -> Map<String, Value> {
    let mut responses = Map::new();
    for (status, cause) in common_errors(operation)
        .into_iter()
        .chain(operation.errors.clone())
    {
        let mut response = reference("responses", &error_name(operation.error_format));
        response["description"] = cause.into();
        responses.insert(status.to_owned(), response);
    }
    for (status, (description, body)) in &operation.responses {
        let mut response = json!({"description": description});
        if !body.is_empty() {
            response["content"] = content(body, schemas);
        }
        if !operation.response_headers.is_empty() {
            response["headers"] = response_headers(operation.response_headers);
        }
        responses.insert(status.to_string(), response);
    }
    responses
}

fn error_name(format: ErrorFormat) -> String {
    format!("{format:?}Failure")
}

fn error_response(format: ErrorFormat, schemas: &mut Schemas) -> Value {
    const OF_MODELS: &[&str] = &[
        "X-Request-Id",
        "X-Astromesh-Provider",
        "X-Astromesh-Server-Error",
    ];
    let (others, headers): (&[SchemaOf], &[&str]) = match format {
        ErrorFormat::Node => (&[], &[]),
        ErrorFormat::Run => (
            &[],
            &[
                "X-Request-Id",
                "X-Astromesh-Routed-To",
                "X-Astromesh-Agent-Server",
            ],
        ),
        ErrorFormat::OpenAi => (&[read::<OpenAiError>], OF_MODELS),
        ErrorFormat::Anthropic => (&[read::<AnthropicError>], OF_MODELS),
        ErrorFormat::OpenAiOrAnthropic => (&[read::<OpenAiError>, read::<AnthropicError>], &[]),
        ErrorFormat::Ollama => (&[read::<OllamaError>], OF_MODELS),
        ErrorFormat::JsonRpc => (&[read::<JsonRpcError>], &[]),
        ErrorFormat::Registry => (&[OBJECT], &[]),
    };
    let mut bodies: Vec<Value> = others.iter().map(|schema| schema(schemas)).collect();
    let own = written::<Error>(schemas);
    let schema = if bodies.is_empty() {
        own
    } else {
        bodies.push(own);
        json!({"anyOf": bodies})
    };
    let always = ["Retry-After", "X-Should-Retry", "X-Astromesh-Node-Id"];
    json!({
        "description": "An error. Errors of model servers and of the servers of agents are passed on, and may have other fields.",
        "headers": response_headers(&[&always, headers].concat()),
        "content": {JSON: {"schema": schema}},
    })
}
