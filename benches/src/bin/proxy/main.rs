//! Compares `astromeshd` with HAProxy, each in front of the same stand-ins for model servers. The requests also go through SMG and
//! vllm-router, if they are on the `PATH`.
//!
//! It starts the `astromeshd` in its own folder, so run `cargo build --release --bins` first. It prints Markdown tables.
#![expect(clippy::print_stdout, reason = "the program prints a table")]
#![expect(clippy::print_stderr, reason = "progress is not part of the table")]

mod chats;
mod haproxy;
mod http_client;
mod process;
mod routers;
mod workloads;

use argh::FromArgs;
use benches::machine;
use std::path::PathBuf;
use std::process::ExitCode;

/// Compare astromeshd with HAProxy, SMG and vllm-router, in front of the same stand-ins.
#[derive(FromArgs)]
struct Options {
    /// number of rounds (7)
    #[argh(option, default = "7")]
    chat_rounds: usize,
    /// measure only the processor time of the requests whose name has this text, such as `stream`
    #[argh(option)]
    chat_request: Option<String>,
    /// another build of astromeshd, which is measured in the same rounds; can be repeated
    #[argh(option)]
    other: Vec<PathBuf>,
}

fn main() -> ExitCode {
    let options: Options = argh::from_env();
    let astromeshd = std::env::current_exe().map(|own| own.with_file_name("astromeshd"));
    let Some(astromeshd) = astromeshd.ok().filter(|program| program.is_file()) else {
        eprintln!(
            "astromeshd is not in the folder of this program: run `cargo build --release --bins`"
        );
        return ExitCode::FAILURE;
    };
    let Some(haproxy) = haproxy::program() else {
        eprintln!("HAProxy is not in /usr/sbin or /usr/local/sbin: install the package haproxy");
        return ExitCode::FAILURE;
    };
    let mut programs = vec![(String::new(), astromeshd)];
    for other in options.other {
        if !other.is_file() {
            eprintln!("--other: there is no file {}", other.display());
            return ExitCode::FAILURE;
        }
        programs.push((format!(" of {}", other.display()), other));
    }
    let mut routers = Vec::new();
    for router in &routers::ROUTERS {
        match router.program() {
            Some(program) => routers.push((router, program)),
            None => eprintln!(
                "{} is left out, because it is not on the PATH: run `pip install {}`",
                router.name, router.package
            ),
        }
    }
    println!("{}\n", machine::heading());
    let tables = chats::measure(
        &haproxy,
        &routers,
        &programs,
        options.chat_rounds,
        options.chat_request.as_deref(),
    );
    println!("{tables}");
    ExitCode::SUCCESS
}
