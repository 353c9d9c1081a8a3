//! The results as a table of medians, compared with HAProxy.

use super::gateway::Gateway;
use super::load_generator::Measured;
use super::{Options, Sample, Trial};
use benches::quantile;

/// Formats all results as Markdown.
pub(crate) fn markdown(options: &Options, gateways: &[Gateway], samples: &[Sample]) -> String {
    let Options {
        turns,
        rounds,
        seconds,
        rate,
        ..
    } = options;
    let medians = Medians(samples);
    let mut lines = Vec::new();
    lines.push(format!(
        "| | max requests/s, 64 connections | CPU µs a request at this load | CPU µs a request at {rate}/s | added p50 µs at {rate}/s | added p99 µs | one node 10× slower: p99 ms | beside two clients that send 5 MiB: p99 ms | failed |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- |"
    ));
    lines.extend(gateways.iter().map(|gateway| row(*gateway, &medians)));
    for threads in &options.threads {
        lines.push(comparison(*threads, &medians));
    }
    lines.push(format!(
        "\nAt 64 connections, each value is the median of {turns} turns of 0.12 s, which alternate between the gateways; ratios are those \
         of turns in one round, with their quartiles. The others are medians of {rounds} rounds of {seconds} s. The bodies of requests and \
         responses have 256 bytes. Added: the difference to the same load without a gateway. At a constant rate, requests are due at \
         random times, and the latency of a request counts from that time. The slow node takes 50 ms on average and the others 5 ms, \
         exponentially distributed, 16 requests at a time. CPU: user and system time of the process.\n"
    ));
    lines.join("\n")
}

fn row(gateway: Gateway, medians: &Medians<'_>) -> String {
    let figure = |trial, of| medians.of(gateway, trial, of);
    let has_gateway = gateway != Gateway::Direct;
    let unless_direct = |figure: Option<f64>| figure.filter(|_| has_gateway);
    let failed = medians.0.iter().filter(|sample| sample.gateway == gateway);
    let failed: usize = failed.map(|sample| sample.measured.failed).sum();
    let cells = [
        number(figure(Trial::Most, |of| of.per_second), 0),
        number(unless_direct(figure(Trial::Most, |of| of.cpu_us)), 1),
        number(unless_direct(figure(Trial::Rate, |of| of.cpu_us)), 1),
        number(unless_direct(medians.added(gateway, |of| of.p50_us)), 0),
        number(unless_direct(medians.added(gateway, |of| of.p99_us)), 0),
        number(figure(Trial::SlowNode, |of| of.p99_us / 1_000.0), 1),
        number(figure(Trial::LargeBodies, |of| of.p99_us / 1_000.0), 1),
    ];
    format!("| {gateway} | {} | {failed} |", cells.join(" | "))
}

/// Formats the ratios to HAProxy with the same number of threads, and the aims.
fn comparison(threads: usize, medians: &Medians<'_>) -> String {
    let ours = Gateway::Astromeshd { threads };
    let [plain, same_headers] = [false, true].map(|with_our_headers| Gateway::HaProxy {
        threads,
        with_our_headers,
    });
    let ratio =
        |other, of: &dyn Fn(Gateway) -> Option<f64>| Some(format!("{:.2}", of(ours)? / of(other)?));
    let in_turns = |other, of| medians.ratio_of_turns(ours, other, of);
    let p50 = |one| medians.added(one, |of| of.p50_us);
    let p99 = |one| medians.added(one, |of| of.p99_us);
    let slow = |one| medians.of(one, Trial::SlowNode, |of| of.p99_us);
    let rate_name = "requests/s, compared with HAProxy with our headers";
    let cpu_name = "CPU a request, the same";
    let p50_aim = if threads == 1 { "≤ 0.8" } else { "≤ 1.0" };
    let ratios = [
        (
            rate_name,
            in_turns(same_headers, |of| of.per_second),
            "≥ 1.0",
        ),
        (cpu_name, in_turns(same_headers, |of| of.cpu_us), "≤ 1.0"),
        ("added p50", ratio(plain, &p50), p50_aim),
        ("added p99", ratio(plain, &p99), "≤ 1.0"),
        ("p99 with a slow node", ratio(plain, &slow), "≤ 0.3"),
    ];
    let known = ratios
        .iter()
        .filter_map(|(name, ratio, aim)| Some((name, ratio.as_ref()?, aim)));
    let texts: Vec<_> = known
        .map(|(name, ratio, aim)| format!("{name} {ratio} × ({aim})"))
        .collect();
    let head = format!("\nastromeshd compared with HAProxy, {threads} thread(s) each:");
    format!("{head} {}.", texts.join("; "))
}

struct Medians<'a>(&'a [Sample]);

impl Medians<'_> {
    fn of(&self, gateway: Gateway, trial: Trial, figure: fn(&Measured) -> f64) -> Option<f64> {
        let samples = self.0.iter();
        let samples = samples.filter(|sample| sample.gateway == gateway && sample.trial == trial);
        let figures: Vec<f64> = samples.map(|sample| figure(&sample.measured)).collect();
        quantile(&figures, 0.5)
    }

    /// Returns the median of the ratios of turns that followed each other, with their quartiles.
    fn ratio_of_turns(
        &self,
        one: Gateway,
        other: Gateway,
        figure: fn(&Measured) -> f64,
    ) -> Option<String> {
        let figures = |gateway| {
            let samples = self.0.iter();
            let samples =
                samples.filter(move |it| it.gateway == gateway && it.trial == Trial::Most);
            samples.map(move |sample| figure(&sample.measured))
        };
        let ratios = figures(one).zip(figures(other));
        let ratios: Vec<f64> = ratios.map(|(one, other)| one / other).collect();
        let at = |share| quantile(&ratios, share);
        let (low, middle, high) = (at(0.25)?, at(0.5)?, at(0.75)?);
        Some(format!("{middle:.2} ({low:.2} to {high:.2})"))
    }

    /// Returns the latency that the gateway adds to that of the nodes.
    fn added(&self, gateway: Gateway, figure: fn(&Measured) -> f64) -> Option<f64> {
        let direct = self.of(Gateway::Direct, Trial::Rate, figure)?;
        Some(self.of(gateway, Trial::Rate, figure)? - direct)
    }
}

fn number(figure: Option<f64>, digits: usize) -> String {
    figure.map_or("–".to_owned(), |figure| format!("{figure:.digits$}"))
}
