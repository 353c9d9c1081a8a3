//! A request to a model goes to the best node. On that node, it goes to the [`Providers`].

mod presence;
mod quotes;
pub(crate) mod reservations;

use crate::Models;
use crate::answer::response_id;
use crate::answer::stream_usage::without_unwanted_usage;
use crate::call::ModelCall;
use crate::fit::NodeFit;
use crate::health::record::{Cause, NewPause, announce_pause};
use crate::health::verdict;
use crate::names::NameMatch;
use crate::request::Wanted;
use crate::routing::nodes::NodeFits;
use crate::routing::providers::dispatch::Terms;
use crate::routing::providers::no_answer::{RetryCauses, may_lack_ability};
use crate::service::LIST_TIMEOUT;
use crate::{ApiFormat, ModelRequest, Providers};
use astromesh_core::api::{
    BROKEN_HEADER, CONTINUES_HEADER, DIGEST_HEADER, INFERENCE_NODE_HEADER, MATCH_HEADER,
    PROVIDER_HEADER, PauseScope, SERVER_ERROR_HEADER, SlotTarget,
};
use astromesh_core::config::settings::Service;
use astromesh_core::http::response::{Response, forbid_retry, header_text};
use astromesh_core::http::{Body, full};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_id;
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_router::{
    Admission, FindQueues, Job, Need, Routed, Session, Target, can_take_over, is_declined,
    log_decision,
};
use astromesh_telemetry::traces::{Span, SpanKind};
use astromesh_telemetry::usage::ModelUse;
use hyper::header::{HeaderMap, HeaderValue};
use hyper::{Request, StatusCode};
use maia::NodeId;
use maia::selector::{Candidate, LowestCost, Selector};
use maia::view::Capability;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// How long a node is tried last for a model after it had no server for it.
const WITHOUT_SERVER: Duration = Duration::from_secs(1);

/// The same after one of its answers has failed. By then its list has the pause of that server.
const AFTER_FAILED_ANSWER: Duration = Duration::from_secs(4);

impl ModelCall {
    /// Has the best node run `request`. It is the request of the call, or asks for the rest of the answer.
    pub(crate) async fn route(&self, request: &ModelRequest) -> Routed {
        let (models, origin) = (&self.models, self.sender.origin);
        let target = match self.target(request).await {
            Ok(target) => target,
            Err(obstacle) => {
                let response = ApiFormat::of(request.api).invalid_request("model", &obstacle);
                return Routed::rejected(models.reject(response), "refused");
            }
        };
        let (request, mut head) = (&target.request, self.head.clone());
        if head.uri.path() != request.api.path() {
            // The rest of an answer may need another API, and nodes of earlier releases know only one path for each.
            head.uri = request
                .path_and_query()
                .parse()
                .expect("a plain path and the query of a URL");
        }
        if !origin.is_node() {
            set_wishes(request, &mut head.headers);
        }
        let worst_name = target.worst_name.as_header();
        head.headers.insert(MATCH_HEADER, worst_name);
        let service = Service::Inference.label();
        let client = ClientName::of_request(&head.headers);
        let job = Job {
            capability: Capability::Service(&service),
            service: Service::Inference,
            session: match request.speaker(&client) {
                Some(speaker) => target.speaker(speaker),
                None => models.session(request),
            },
            body_limit: models.body_limit(),
            // The whole body is in memory anyway.
            replay_bytes: usize::MAX,
            is_local: models.has(Service::Inference),
            limits: [None, Some(&models.limit)],
            queue_timeout: target
                .providers()
                .client
                .queue_timeout(&client, Duration::ZERO),
            may_forward: models.may_forward(origin),
            is_rest: request.continues.is_some(),
        };
        // With the box, short requests need no memory for quotes.
        if job.may_forward
            && models.context.mesh.is_some()
            && target.needs_quotes()
            && let Some(cost) = Box::pin(target.lowest_cost(&job, &head.headers)).await
        {
            target.cost.get_or_init(|| cost);
        }
        let (client, body) = (self.sender.address.as_ref(), full(request.body.clone()));
        let forwarded = Request::from_parts(head, body);
        let routed = (models.router).route(origin, client, &job, &target, forwarded);
        let mut routed = routed.await;
        let node = routed.answered_by().cloned();
        target.ended(node.as_ref());
        if let Some(node) = node {
            if job.is_rest && !origin.is_node() {
                models.context.outcomes.count("continued");
            }
            target.avoid_after_fault(&node, &routed.response);
            let last = &models.conversations;
            routed.response = response_id::remember(last, request, node, routed.response);
        } else if routed.response.status().is_success() {
            // No server has done better than this incomplete answer, which counts as cut off.
            AnswerStatus::follow(&mut routed.response, request.text_answer());
        }
        routed
    }

    /// Whether a reachable server on another node than the `silent` one is ready for `request`.
    pub(crate) fn can_move(&self, request: &ModelRequest, silent: &NodeId) -> bool {
        let models = &self.models;
        let wanted = request.wanted();
        let is_ready = |fit: NodeFit| fit.best.is_ready() && fit.best.name != NameMatch::Unlisted;
        let fits = models
            .nodes
            .fits(&models.router.inventory.others(), &wanted);
        let has_other = models
            .router
            .nodes_with(Service::Inference)
            .iter()
            .any(|node| {
                node.id() != silent
                    && can_take_over(&node)
                    && models
                        .nodes
                        .fit(&fits, node.id(), &wanted)
                        .is_some_and(is_ready)
            });
        let can_move = has_other
            || models
                .providers_for(self.sender.is_local)
                .fit(&wanted)
                .is_some_and(is_ready);
        if can_move {
            log_decision(
                &self.head.headers,
                format_args!("leaves its silent node for another one"),
            );
        }
        can_move
    }

    /// How well the nodes fit a request. An error says what keeps them from running it.
    async fn target<'a>(&'a self, request: &'a ModelRequest) -> Result<ModelTarget<'a>, String> {
        let (models, origin) = (&self.models, self.sender.origin);
        let (mut request, mut wanted) = (Cow::Borrowed(request), request.wanted());
        let providers = models.providers_for(self.sender.is_local);
        let mut fits = match &models.context.mesh {
            Some(_) if models.may_forward(origin) => models.node_fits(&providers, &wanted).await,
            _ => NodeFits::default(),
        };
        let limit = match origin.is_node() {
            true => NameMatch::from_header(&self.head.headers),
            false => None,
        };
        let own = providers.fit(&wanted).map(|fit| fit.best.name);
        let best = own.into_iter().chain(fits.best_name).min();
        let mut worst_name = limit.or(best).unwrap_or(NameMatch::Unlisted);
        if request.api.makes_vectors() && !origin.is_node() {
            let sources = providers.vector_sources(&wanted).and(&fits.vectors);
            if let Some(obstacle) = sources.obstacle(&wanted.model, worst_name) {
                return Err(obstacle);
            }
            if let Some(digest) = sources.digest() {
                request.to_mut().digest = Some(digest.clone());
                wanted = request.wanted();
                let others = models.router.inventory.others();
                fits = models.nodes.fits(&others, &wanted);
            }
        }
        if request.continues.is_some() {
            // Another model would go on in another voice.
            worst_name = worst_name.min(NameMatch::Variant);
        }
        Ok(ModelTarget {
            models,
            is_local: self.sender.is_local,
            request,
            wanted,
            fits: Mutex::new(fits),
            worst_name,
            cost: OnceLock::new(),
            open: Mutex::default(),
            unable: Mutex::default(),
            first_error: OnceLock::new(),
        })
    }
}

impl Models {
    /// The conversation that a request belongs to, and the node that has it.
    fn session(&self, request: &ModelRequest) -> Option<Session> {
        let conversation = &request.conversation;
        let key = conversation.affinity_key.as_deref()?;
        Some(Session {
            key: key.into(),
            // No other node can continue a conversation that its server stores.
            node: (conversation.stored.as_ref()).and_then(|id| self.conversations.get(id)),
        })
    }

    /// How well the other nodes fit a request. If nobody is known to have the model, they are asked first.
    async fn node_fits(&self, providers: &Providers, wanted: &Wanted) -> NodeFits {
        let inventory = &self.router.inventory;
        let fits = self.nodes.fits(&inventory.others(), wanted);
        let own = providers.fit(wanted).map(|fit| fit.best.name);
        let mut names = own.into_iter().chain(fits.best_name);
        if names.any(|name| name != NameMatch::Unlisted) {
            inventory.need();
            return fits;
        }
        self.router.request_servers(Need::Missing);
        inventory.wait(LIST_TIMEOUT).await;
        self.nodes.fits(&inventory.others(), wanted)
    }
}

/// Tells the next node what is wanted beside the request. Clients cannot set these headers.
fn set_wishes(request: &ModelRequest, headers: &mut HeaderMap) {
    for name in [
        CONTINUES_HEADER,
        BROKEN_HEADER,
        SERVER_ERROR_HEADER,
        DIGEST_HEADER,
    ] {
        headers.remove(name);
    }
    if let Some(tokens) = request.continues {
        headers.insert(CONTINUES_HEADER, HeaderValue::from(tokens));
        // One server has broken off already, and the request may be the reason.
        headers.insert(BROKEN_HEADER, HeaderValue::from(1));
    }
    if let Some(digest) = &request.digest {
        headers.insert(DIGEST_HEADER, header_text(digest));
    }
}

/// A request to a model as the router's target.
struct ModelTarget<'a> {
    models: &'a Arc<Models>,
    /// Whether the client is a program on this machine.
    is_local: bool,
    request: Cow<'a, ModelRequest>,
    wanted: Wanted,
    /// How well the other nodes fit.
    fits: Mutex<NodeFits>,
    /// Servers that list the model worse would answer with another one.
    worst_name: NameMatch,
    /// The cache-aware rule, if the nodes were asked about the prompt.
    cost: OnceLock<LowestCost>,
    /// The node that has the request now, and since when.
    open: Mutex<Option<(NodeId, Instant)>>,
    /// The nodes whose models may lack an ability that the request needs.
    unable: Mutex<Vec<NodeId>>,
    /// The first node whose server has failed the request in a way for which the request may be the reason.
    first_error: OnceLock<NodeId>,
}

impl ModelTarget<'_> {
    /// The servers of this node that the client may use. A reload may replace them while the request waits.
    fn providers(&self) -> Arc<Providers> {
        self.models.providers_for(self.is_local)
    }

    /// Has one of these servers run the request.
    async fn forward(
        &self,
        headers: &HeaderMap,
        mut admission: Admission,
        model_use: &mut ModelUse,
    ) -> Result<Response, Response> {
        let models = self.models;
        let may_decline = matches!(admission, Admission::IfFree);
        let start = Instant::now();
        let mut queued = Duration::ZERO;
        loop {
            let providers = self.providers();
            let (all, own) = (Arc::clone(models), Arc::clone(&providers));
            let terms = Terms {
                worst: self.worst_name,
                admission,
                queued,
                lifecycle: &models.context.lifecycle,
                is_in_mesh: models.context.mesh.is_some(),
                has_other_server: Arc::new(move |name, wanted| {
                    all.has_other_server(&own, name, wanted)
                }),
            };
            let names = || models.names(&providers);
            match providers
                .forward(
                    &self.request,
                    terms,
                    headers,
                    model_use,
                    models.router.rng(),
                    names,
                )
                .await
            {
                // These providers were replaced while it waited.
                Err(response) if is_declined(&response) && !may_decline => {}
                result => return result,
            }
            admission = Admission::Queue;
            queued = start.elapsed();
        }
    }

    /// How well a node fits now.
    fn fit(&self, node: &Candidate<'_>) -> Option<NodeFit> {
        if node.is_local {
            self.providers().refresh_loaded_models();
            self.providers().fit(&self.wanted)
        } else {
            self.models
                .nodes
                .fit(&self.fits.lock(), node.id(), &self.wanted)
        }
    }

    /// The node that speaks with a voice to a client, as [`Providers`] choose the server.
    fn speaker(&self, speaker: u64) -> Option<Session> {
        let (models, wanted) = (self.models, &self.wanted);
        let own = self.providers().fit(wanted);
        let own = own.map(|fit| (&models.context.node.id, fit));
        let fits = self.fits.lock();
        let others = fits.nodes().filter_map(|id| {
            let fit = models.nodes.fit(&fits, id, wanted)?;
            Some((id, fit))
        });
        let ready = others.chain(own).filter(|(_, fit)| fit.best.is_ready());
        let rank = |(id, fit): &(&NodeId, NodeFit)| {
            let hash = session_id::hash(id.as_str(), speaker);
            (Reverse(fit.best.name), hash)
        };
        let (node, _) = ready.max_by_key(rank)?;
        Some(Session {
            key: format!("{speaker:016x}").into(),
            node: Some(node.clone()),
        })
    }

    /// The request is over. `answered` is the node whose model answers.
    fn ended(&self, answered: Option<&NodeId>) {
        *self.open.lock() = None;
        if let Some(node) = answered {
            let (nodes, now) = (&self.models.nodes, Instant::now());
            nodes.history(node).answered(&self.wanted, now);
            for unable in &*self.unable.lock() {
                nodes.history(unable).lacks_ability(&self.wanted, now);
            }
        }
    }

    /// If this answer of another node fails, the request for its rest and the next ones go elsewhere first. The pause of the server itself
    /// takes a moment to arrive here, and earlier releases publish none.
    fn avoid_after_fault(&self, node: &NodeId, response: &Response) {
        let context = &self.models.context;
        if *node != context.node.id
            && let Some(status) = response.extensions().get::<AnswerStatus>()
        {
            let history = self.models.nodes.history(node);
            let changes = context.loads.changes().clone();
            let pause = NewPause::of_model(&self.wanted, Cause::Failure, AFTER_FAILED_ANSWER);
            status.on_server_fault(move || {
                history.pause(pause, String::new(), Instant::now());
                announce_pause(&changes, AFTER_FAILED_ANSWER);
            });
        }
    }

    /// Records that a server of `node` has failed the request, and returns whether that is the first node. After a second one, the first
    /// need not be avoided any longer.
    fn record_server_error(&self, node: &NodeId) -> bool {
        let first = self.first_error.get_or_init(|| node.clone());
        if first == node {
            return true;
        }
        let context = &self.models.context;
        if *first == context.node.id {
            self.providers().excuse_errors(&self.wanted);
        } else {
            let history = self.models.nodes.history(first);
            history.excuse_error(&self.wanted, Instant::now());
            context.loads.changes().notify();
        }
        false
    }

    /// A pause for such requests from this length on.
    fn new_pause(&self, min_bytes: usize, lasts: Duration) -> NewPause {
        let scope = PauseScope {
            api: Some(self.wanted.api.name().to_owned()),
            model: Some(self.wanted.model.clone()),
            min_bytes,
        };
        NewPause {
            scope,
            cause: Cause::Failure,
            lasts,
        }
    }
}

/// If a request is still open, its client has left.
impl Drop for ModelTarget<'_> {
    fn drop(&mut self) {
        let open = self.open.lock().take();
        if let Some((node, since)) = open {
            let history = self.models.nodes.history(&node);
            history.client_left(self.request.try_id(), since, Instant::now());
        }
    }
}

impl Target for ModelTarget<'_> {
    fn description(&self) -> String {
        format!("model {:?}", self.request.model)
    }

    fn kind(&self) -> String {
        self.request.kind()
    }

    fn text_answer(&self) -> Option<TextAnswer> {
        self.request.text_answer()
    }

    fn selector(&self) -> impl Selector {
        (self.request).selector(self.cost.get().cloned(), &self.models.conversations)
    }

    /// The text does not depend on the quotes: they show what other clients have sent.
    fn reason(&self) -> Option<&'static str> {
        (self.cost.get())
            .map(|_| "it has the lowest cost, by its load, its speed and the prompts in its cache")
    }

    fn concurrency_limit(&self, member: &Candidate<'_>) -> Option<u32> {
        Some(self.fit(member)?.slots?.limit)
    }

    fn refresh(&self) {
        let others = self.models.router.inventory.others();
        *self.fits.lock() = self.models.nodes.fits(&others, &self.wanted);
    }

    fn slot_target(&self) -> SlotTarget {
        SlotTarget::Model(reservations::describe(&self.request, self.worst_name))
    }

    fn own_queues(&self) -> FindQueues {
        let (models, is_local) = (Arc::clone(self.models), self.is_local);
        let model = reservations::describe(&self.request, self.worst_name);
        Box::new(move |client| models.slot_queues(&model, client, is_local))
    }

    fn may_use_local_servers(&self) -> bool {
        self.is_local
    }

    fn suits(&self, member: &mut Candidate<'_>) -> bool {
        let fit = self.fit(member);
        let Some(fit) = fit.filter(|fit| fit.best.name <= self.worst_name) else {
            return false;
        };
        let history = self.models.nodes.history(member.id());
        let is_ready = fit.best.is_ready() && !history.has_left(&self.request, Instant::now());
        member.preference += u8::from(!is_ready);
        member.servers = fit.servers;
        member.slots = fit.slots.map(|slots| slots.count);
        (member.warm_up, member.swap) = (fit.best.warm_up, fit.best.swap);
        true
    }

    /// A model has no side effects. If a node dies before it answers, another one gets the request.
    fn may_run_twice(&self, _has_key: bool) -> bool {
        !self.request.has_acting_tools
    }

    async fn run(
        &self,
        mut request: Request<Body>,
        admission: Admission,
    ) -> Result<Response, Response> {
        let (models, start) = (self.models, Instant::now());
        let model = match self.request.model.as_str() {
            "" => "(default)",
            model => model,
        };
        let operation = self.request.operation();
        let client = ClientName::of_request(request.headers());
        let mut model_use = models.usage.begin(client, model);
        let name = || format!("{operation} {model}");
        let traces = models.context.traces.as_ref();
        let mut span = Span::start(traces, SpanKind::Client, request.headers_mut(), name);
        span.set_text("gen_ai.operation.name", operation);
        span.set_text("gen_ai.request.model", model);
        let answer = self.forward(request.headers(), admission, &mut model_use);
        let result = tokio::select! {
            biased;
            reason = models.halt.begun() => {
                let format = ApiFormat::of(self.request.api);
                Err(format.error(StatusCode::SERVICE_UNAVAILABLE, &reason))
            }
            result = answer => result,
        };
        let (Ok(response) | Err(response)) = &result;
        if let Some(RetryCauses(causes)) = response.extensions().get() {
            let (target, causes) = (self.description(), causes.join("; "));
            (models.router).log_retry(request.headers(), &target, &causes, false);
        }
        if result.is_err() && response.headers().contains_key(SERVER_ERROR_HEADER) {
            self.record_server_error(&models.context.node.id);
        }
        if is_declined(response) {
            span.discard();
        }
        span.set_status(response.status());
        if span.is_recording()
            && let Some(provider) = response.headers().get(PROVIDER_HEADER)
        {
            let provider = provider.to_str().unwrap_or_default();
            let name = self.providers().trace_name(provider);
            span.set_text("gen_ai.provider.name", name);
        }
        result.map(|response| {
            let metrics = &models.context.metrics.models;
            let response = metrics.observe(
                response,
                model,
                start,
                model_use,
                span,
                self.request.api.row().tokens,
            );
            let mut response = without_unwanted_usage(response);
            let node = models.context.node.name_value.clone();
            response.headers_mut().insert(INFERENCE_NODE_HEADER, node);
            response
        })
    }

    fn sent(&self, member: &Candidate<'_>) {
        let now = Instant::now();
        let history = self.models.nodes.history(member.id());
        history.begin(&self.wanted, now);
        *self.open.lock() = Some((member.id().clone(), now));
    }

    fn returned(&self) {
        *self.open.lock() = None;
    }

    fn record_rejection(&self, member: &Candidate<'_>, response: &Response) -> bool {
        *self.open.lock() = None;
        let has_server_error = response.headers().contains_key(SERVER_ERROR_HEADER);
        if !has_server_error && may_lack_ability(&self.request, response.status()) {
            self.unable.lock().push(member.id().clone());
        }
        let history = self.models.nodes.history(member.id());
        let headers = response.headers();
        let pause = match response.status() {
            // A bad request goes to each node, and must not pause them all.
            _ if has_server_error && !self.record_server_error(member.id()) => return true,
            _ if has_server_error => history.after_error(self.new_pause(0, WITHOUT_SERVER)),
            // Without the name of a provider, it is about the node.
            StatusCode::TOO_MANY_REQUESTS if headers.contains_key(PROVIDER_HEADER) => {
                let wait = verdict::retry_after(headers).unwrap_or(verdict::FAILURE);
                self.new_pause(self.wanted.bytes, wait)
            }
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::NOT_FOUND => {
                self.new_pause(0, WITHOUT_SERVER)
            }
            _ => return false,
        };
        // Such requests go to other nodes first.
        let lasts = pause.lasts;
        history.pause(pause, String::new(), Instant::now());
        announce_pause(self.models.context.loads.changes(), lasts);
        true
    }

    fn error(&self, status: StatusCode, detail: String) -> Response {
        let mut response = ApiFormat::of(self.request.api).error(status, &detail);
        if self.request.has_acting_tools && status == StatusCode::BAD_GATEWAY {
            forbid_retry(&mut response);
        }
        response
    }

    fn unavailable(&self) -> Vec<String> {
        self.models.unavailable_nodes(&self.wanted)
    }

    fn not_found(&self) -> Response {
        self.request
            .not_found(&self.models.names(&self.providers()))
    }
}
