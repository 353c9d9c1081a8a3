//! Compares the processor time for each request of `maia::Client` with that of a plain hyper client.
//!
//! Both clients run on the main thread, and call the same three members, which run on other threads. Only the main thread is measured, with
//! its time in the kernel. The clients take turns in short rounds, so that a busy machine affects both alike.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod members;

use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Bytes};
use hyper::{Method, Request, Response, Uri, Version};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Compares the processor time for each request of maia's client with that of a plain hyper client. It needs Linux.
#[derive(argh::FromArgs)]
struct Options {
    /// rounds for each workload (default 60)
    #[argh(option, default = "60")]
    rounds: usize,
    /// requests of each client in a round (default 960)
    #[argh(option, default = "960")]
    requests: usize,
}

#[derive(Clone)]
struct Workload {
    version: Version,
    /// A request without a body is a GET, and any other one a POST.
    body: Bytes,
    at_once: usize,
}

#[derive(Clone)]
enum Contender {
    /// Calls these URIs in turn, without a timeout or a retry.
    Plain(Box<Client<HttpConnector, Full<Bytes>>>, Vec<Uri>),
    /// Has the default settings: least connections, a timeout and retries.
    Maia(maia::Client, Uri),
}

fn main() -> Result<(), Error> {
    let options: Options = argh::from_env();
    if options.rounds == 0 || options.requests < 16 {
        return Err("expected at least one round, and 16 requests".into());
    }
    let servers = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let (caller, members) = servers.block_on(members::start())?;
    let uris = members
        .iter()
        .map(|it| format!("{}/work", it.me().url()).parse());
    let uris: Vec<Uri> = uris.collect::<Result<_, _>>()?;
    let clients = Builder::new_current_thread().enable_all().build()?;
    println!("| requests | at once | hyper | maia | more time: median of the rounds | quartiles |");
    println!("| --- | --- | --- | --- | --- | --- |");
    for (version, bytes) in [
        (Version::HTTP_11, 0),
        (Version::HTTP_11, 1_024),
        (Version::HTTP_2, 1_024),
    ] {
        for at_once in [1, 16] {
            let body = Bytes::from(vec![b'x'; bytes]);
            let workload = Workload {
                version,
                body,
                at_once,
            };
            let plain = Contender::Plain(plain_client(version).into(), uris.clone());
            let maia = Contender::Maia(caller.client(members::SERVICE), Uri::from_static("/work"));
            clients.block_on(compare(&workload, [plain, maia], &options))?;
        }
    }
    Ok(())
}

fn plain_client(version: Version) -> Client<HttpConnector, Full<Bytes>> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .http2_only(version == Version::HTTP_2)
        .build(connector)
}

/// Prints one row of the table.
async fn compare(
    workload: &Workload,
    contenders: [Contender; 2],
    options: &Options,
) -> Result<(), Error> {
    let mut rounds = Vec::new();
    for round in 0..=options.rounds {
        let mut micros = [0.0; 2];
        for turn in [round % 2, 1 - round % 2] {
            micros[turn] = measure(&contenders[turn], workload, options.requests).await?;
        }
        // The first round opens the connections.
        rounds.extend((round > 0).then_some(micros));
    }
    let quartiles = |value: fn(&[f64; 2]) -> f64| {
        let mut values: Vec<f64> = rounds.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        [1, 2, 3].map(|quarter| values[values.len() * quarter / 4])
    };
    let (plain, maia) = (quartiles(|it| it[0])[1], quartiles(|it| it[1])[1]);
    let [low, more, high] = quartiles(|[plain, maia]| 100.0 * (maia / plain - 1.0));
    let Workload {
        version,
        body,
        at_once,
    } = workload;
    let requests = match body.len() {
        0 => format!("{version:?}, GET"),
        bytes => format!("{version:?}, POST of {bytes} bytes"),
    };
    println!(
        "| {requests} | {at_once} | {plain:.1} µs | {maia:.1} µs | {more:+.1} % | {low:+.1} to {high:+.1} % |"
    );
    Ok(())
}

/// The processor time for each request, in microseconds.
async fn measure(
    contender: &Contender,
    workload: &Workload,
    requests: usize,
) -> Result<f64, Error> {
    let (each, start) = (requests / workload.at_once, thread_time()?);
    let mut tasks = JoinSet::new();
    for first in 0..workload.at_once {
        let (contender, workload) = (contender.clone(), workload.clone());
        tasks.spawn(async move {
            for number in first..first + each {
                contender.call(&workload, number).await?;
            }
            Ok::<(), Error>(())
        });
    }
    tasks
        .join_all()
        .await
        .into_iter()
        .collect::<Result<(), _>>()?;
    let time = thread_time()?.saturating_sub(start);
    Ok(time.as_secs_f64() * 1e6 / (each * workload.at_once) as f64)
}

impl Contender {
    async fn call(&self, workload: &Workload, number: usize) -> Result<(), Error> {
        let request = |uri: &Uri| {
            let method = if workload.body.is_empty() {
                Method::GET
            } else {
                Method::POST
            };
            let request = Request::builder().method(method).version(workload.version);
            let request = request.uri(uri.clone()).header("accept", "text/plain");
            request.body(Full::new(workload.body.clone()))
        };
        match self {
            Self::Plain(client, uris) => {
                let request = request(&uris[number % uris.len()])?;
                check(client.request(request).await?).await
            }
            Self::Maia(client, uri) => {
                let request = request(uri)?;
                check(client.send(request).await?).await
            }
        }
    }
}

async fn check(response: Response<impl Body<Error = hyper::Error>>) -> Result<(), Error> {
    let body = response.into_body().collect().await?.to_bytes();
    if body != members::ANSWER {
        return Err(format!("a member has answered {body:?}").into());
    }
    Ok(())
}

/// How long this thread has run, in user mode and in the kernel.
fn thread_time() -> Result<Duration, Error> {
    const PATH: &str = "/proc/thread-self/schedstat";
    // The kernel updates the number when the thread stops running.
    std::thread::sleep(Duration::from_micros(200));
    let text =
        std::fs::read_to_string(PATH).map_err(|error| format!("cannot read {PATH}: {error}"))?;
    let nanos = text.split(' ').next().unwrap_or_default().parse()?;
    Ok(Duration::from_nanos(nanos))
}
