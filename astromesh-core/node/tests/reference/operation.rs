//! [`Operation`]: the description of one method of one path, and the words in which `operations` writes it.

use super::schemas::{SchemaOf, read, written};
use astromesh_node::RouteSummary;
use astromesh_server::access::Access;
use schemars::JsonSchema;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const JSON: &str = "application/json";
pub(super) const EVENTS: &str = "text/event-stream";

/// The schemas of bodies that have no type here.
pub(super) const OBJECT: SchemaOf = |_| json!({"type": "object"});
pub(super) const TEXT: SchemaOf = |_| json!({"type": "string"});
pub(super) const BYTES: SchemaOf = |_| json!({"type": "string", "format": "binary"});
pub(super) const ANYTHING: SchemaOf = |_| json!({});

/// The schema of a body for each of its media types.
pub(super) type Content = Vec<(&'static str, SchemaOf)>;

/// Operations with one subject: a tag in the document, and a table on the page.
pub(super) struct Group {
    pub(super) tag: &'static str,
    pub(super) title: &'static str,
    pub(super) description: &'static str,
    pub(super) operations: Vec<Operation>,
}

impl Group {
    /// Whether only nodes call its operations.
    pub(super) fn is_internal(&self) -> bool {
        self.tag == "internal"
    }
}

/// An API of others that an operation follows.
#[derive(Clone, Copy)]
pub(super) struct Api {
    pub(super) name: &'static str,
    pub(super) url: &'static str,
    pub(super) errors: ErrorFormat,
}

/// The bodies of errors. Each format includes the node's own, because some checks do not know the API of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum ErrorFormat {
    Node,
    Run,
    OpenAi,
    Anthropic,
    OpenAiOrAnthropic,
    Ollama,
    JsonRpc,
    Registry,
}

pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// Generated clients name a function after it, so it must not change.
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    pub(super) description: &'static str,
    /// The page in `docs/` that says more.
    pub(super) page: Option<&'static str>,
    pub(super) follows: Option<Api>,
    pub(super) is_signed: bool,
    /// Those in the path and in the query.
    pub(super) parameters: Vec<Value>,
    pub(super) request_headers: &'static [&'static str],
    pub(super) response_headers: &'static [&'static str],
    pub(super) body: Content,
    pub(super) example: Option<Value>,
    pub(super) responses: BTreeMap<u16, (&'static str, Content)>,
    /// The cause of each error besides those that all operations have. A status may be a range, such as `4XX`.
    pub(super) errors: BTreeMap<&'static str, &'static str>,
    pub(super) error_format: ErrorFormat,
}

/// Begins the description of a request such as `GET /healthz`.
pub(super) fn operation(
    request: &'static str,
    id: &'static str,
    summary: &'static str,
) -> Operation {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    Operation {
        method,
        path,
        id,
        summary,
        description: "",
        page: None,
        follows: None,
        is_signed: false,
        parameters: Vec::new(),
        request_headers: &[],
        response_headers: &[],
        body: Vec::new(),
        example: None,
        responses: BTreeMap::new(),
        errors: BTreeMap::new(),
        error_format: ErrorFormat::Node,
    }
}

impl Operation {
    /// The row in the table of routes that answers it.
    pub(super) fn route(&self) -> RouteSummary {
        let route = RouteSummary::find(self.path);
        route.unwrap_or_else(|| panic!("{} is described, but has no route", self.path))
    }

    /// What its callers need.
    pub(super) fn access(&self) -> Access {
        match self.is_signed {
            true => Access::Anyone,
            false => self.route().access,
        }
    }

    /// The handler checks a secret of the caller, so the route lets it through without a token.
    pub(super) fn signed(mut self) -> Self {
        self.is_signed = true;
        self
    }

    pub(super) fn about(mut self, description: &'static str) -> Self {
        self.description = description;
        self
    }

    pub(super) fn see(mut self, page: &'static str) -> Self {
        self.page = Some(page);
        self
    }

    /// The other API defines the errors, and its servers may choose any status.
    pub(super) fn follows(mut self, api: Api) -> Self {
        self.follows = Some(api);
        self.errors_as(api.errors)
            .error("4XX", "The request was rejected.")
            .error("5XX", "No server can answer now, or a server has failed.")
    }

    pub(super) fn in_path(mut self, name: &str, description: &str, example: &str) -> Self {
        self.parameters.push(json!({
            "name": name,
            "in": "path",
            "required": true,
            "description": description,
            "schema": {"type": "string", "minLength": 1},
            "example": example,
        }));
        self
    }

    pub(super) fn in_query(mut self, name: &str, description: &str, schema: Value) -> Self {
        let mut parameter = json!({"name": name, "in": "query", "description": description});
        parameter["schema"] = schema;
        self.parameters.push(parameter);
        self
    }

    pub(super) fn headers(
        mut self,
        request: &'static [&'static str],
        response: &'static [&'static str],
    ) -> Self {
        (self.request_headers, self.response_headers) = (request, response);
        self
    }

    pub(super) fn takes<T: JsonSchema>(self) -> Self {
        self.takes_as(JSON, read::<T>)
    }

    pub(super) fn takes_as(mut self, media_type: &'static str, schema: SchemaOf) -> Self {
        self.body.push((media_type, schema));
        self
    }

    pub(super) fn example(mut self, body: Value) -> Self {
        self.example = Some(body);
        self
    }

    pub(super) fn returns<T: JsonSchema>(self, description: &'static str) -> Self {
        self.responds(200, description, &[(JSON, written::<T>)])
    }

    pub(super) fn responds(
        mut self,
        status: u16,
        description: &'static str,
        content: &[(&'static str, SchemaOf)],
    ) -> Self {
        self.responses
            .insert(status, (description, content.to_vec()));
        self
    }

    pub(super) fn error(mut self, status: &'static str, cause: &'static str) -> Self {
        self.errors.insert(status, cause);
        self
    }

    pub(super) fn errors_as(mut self, format: ErrorFormat) -> Self {
        self.error_format = format;
        self
    }
}
