// The form "Ask": runs an agent or asks a model, and shows the answer while it arrives. It continues live.js.

// Returns the events of a stream as they come. A response that is no stream is the only one.
async function* events(response) {
    if (!response.headers.get("Content-Type")?.startsWith("text/event-stream")) return yield {...await response.json(), isEnd: true};
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
        const lines = (rest + part.value).split("\n");
        rest = lines.pop();
        // The other lines are empty, or comments as signs of life.
        const data = lines.filter(line => line.startsWith("data:")).map(line => line.slice(5).trim());
        for (const event of data) yield event === "[DONE]" ? {isEnd: true} : event.startsWith("{") ? JSON.parse(event) : {delta: event, isEnd: true};
    }
}

let question = new AbortController();
async function ask(event) {
    event.preventDefault();
    // There is room for one answer.
    question.abort();
    question = new AbortController();
    const {signal} = question;
    const output = form.querySelector("output");
    const [answer, note] = output.children;
    const {agent, query} = Object.fromEntries(new FormData(form));
    const name = form.agent.selectedOptions[0].text;
    // An agent can have the name of a model, but no slash in it.
    const model = agent.match(/^models\/(.*)/)?.[1];
    const path = model ? "v1/chat/completions" : `v1/agents/${encodeURIComponent(agent)}/run`;
    const request = model ? {model, messages: [{role: "user", content: query}]} : {query};
    const start = performance.now();
    const time = () => `${((performance.now() - start) / 1_000).toFixed(2)} s`;
    answer.textContent = "";
    note.textContent = `Waiting for ${name} …`;
    // Screen readers wait for the whole answer.
    output.ariaBusy = "true";
    try {
        const response = await fetch(root + path, {
            method: "POST",
            headers: {"Content-Type": "application/json"},
            body: JSON.stringify({...request, stream: true}),
            signal,
        });
        const header = field => decodeURIComponent(response.headers.get(`X-Astromesh-${field}`) ?? "");
        let nodes = [header("Inference-Node") || header("Routed-To")];
        let answeredBy = model;
        let hasText = false;
        let isComplete = false;
        for await (const event of events(response)) {
            const error = event.detail ?? event.error?.message ?? event.error;
            if (!response.ok) {
                answer.textContent = error ?? event.message;
                note.textContent = `HTTP ${response.status} from ${header("Agent-Server") || "the mesh"} after ${time()}`;
                return;
            }
            if (error) throw new Error(error);
            const choice = event.choices?.[0];
            const message = choice?.delta ?? choice?.message;
            if (message?.reasoning_content || message?.reasoning) note.textContent = `${name} is thinking …`;
            if (event.step && hasText) {
                answer.append("\n\n");
                hasText = false;
            }
            // The server of an agent may stream in a form of its own. Otherwise, the last event repeats the text.
            const isOwn = !model && !["answer", "delta", "isEnd", "step"].some(field => field in event);
            const text = isOwn ? `${JSON.stringify(event)}\n` : message?.content ?? event.delta ?? (hasText ? "" : event.answer);
            if (text) {
                answer.append(text);
                note.textContent = `${name} is answering …`;
                hasText = true;
            }
            // A model may answer for another one, and a node may finish what another one began.
            if (model && event.model) answeredBy = event.model;
            if (event.astromesh?.continued_by) nodes.push(event.astromesh.continued_by);
            if (event.node) nodes = [event.node];
            isComplete ||= isOwn || event.isEnd || Boolean(choice?.finish_reason) || "answer" in event;
        }
        if (!isComplete) throw new Error("the node ended the stream");
        const names = [answeredBy, nodes.filter(Boolean).join(" and ")].filter(Boolean);
        note.textContent = `${names.join(" on ") || name} answered in ${time()}`;
    } catch (error) {
        const problem = answer.textContent ? "The answer is incomplete" : "No answer";
        if (!signal.aborted) note.textContent = `${problem}: ${error.message}`;
    } finally {
        if (!signal.aborted) output.ariaBusy = "false";
    }
}

// Only the overview has the form.
if (form) {
    form.hidden = false;
    // Only the browser knows the address and the path of a reverse proxy.
    document.getElementById("base-url").textContent = `${root}v1`;
    form.addEventListener("submit", ask);
}
