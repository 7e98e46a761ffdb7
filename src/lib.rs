//! Tern's server and its command-line tools. `main.rs` only calls [`run`].
//!
//! A write goes through `http::write` → `formats` (one protocol = one module) → `ingest::writer` → `raft` → `storage`. A query goes through
//! `http::prometheus` → `query::runner` → `promql` → (trait) `query::shards::source` → `storage`. ARCHITECTURE.md describes both step by
//! step.
//!
//! The only public items are [`run`], for the binary, and `fuzzing`, for fuzz targets.

mod clock;
mod version;
mod exit;
#[macro_use]
mod output;
mod config;
mod system;
mod fairness;
mod auth;
mod trust;
mod logging;
mod self_metrics;
mod notifications;
mod coordination;
mod large_calls;
mod peers;
mod ingest;
mod push;
mod query;
mod web_client;
mod alertmanager;
mod rules;
mod scrape;
mod notifier;
mod remote_write;
mod http;
mod maintenance;
mod short_retention;
mod disk;
mod admin_client;
mod operator;
mod server;
mod rule_tool;
mod command_line;
#[doc(hidden)]
pub mod fuzzing;

use std::process::ExitCode;

use admin_client::{AdminRequest, ClusterClient};
use command_line::{AdminTarget, Invocation, Report};
use operator::ClusterFolder;

/// Runs the command that the process's arguments name. A server returns when it is asked to stop. No other thread may be running yet.
pub fn run() -> ExitCode {
    system::stack::set_size_of_threads();
    match invoke() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("tern: {error:#}");
            exit::leave(1)
        }
    }
}

fn invoke() -> anyhow::Result<()> {
    match command_line::read()? {
        Invocation::Server(layers) => server::run(*layers)?,
        Invocation::PrintConfig => print!("{}", config::DEFAULT_FILE),
        Invocation::PrintCompletions(shell) => print!("{}", String::from_utf8_lossy(&command_line::completions(shell))),
        Invocation::WriteManual(folder) => command_line::write_manual(&folder)?,
        Invocation::PrintVersion => println!("tern {}", version::TERN),
        Invocation::InitCluster(found) => print!("{}", found.run()?),
        Invocation::GrowCluster(grow) => print!("{}", grow.run()?),
        Invocation::Renew(renew) => print!("{}", renew.run()?),
        Invocation::Backup { target, backup } => wait_for(backup.run(&reach(&target)?))?,
        Invocation::Restore { target, restore } => wait_for(restore.run(&reach(&target)?))?,
        Invocation::Import { target, import } => wait_for(import.run(&reach(&target)?))?,
        Invocation::MoveNodes(moves) => print!("{}", moves.run()?),
        Invocation::Recover(recover) => wait_for(recover.run())?,
        Invocation::Admin { target, request, report } => administrate(&target, &request, report)?,
        Invocation::Top { target, top } => wait_for(top.run(&reach(&target)?))?,
        Invocation::CheckRules(check) => exit::leave(check.run()),
        Invocation::TestRules(test) => exit::leave(test.run()),
        Invocation::CheckAlertmanager { files } => {
            let (report, failed) = alertmanager::check_files(&files);
            print!("{report}");
            anyhow::ensure!(failed == 0, "failed to validate {failed} file(s)");
        }
        Invocation::CheckConfig { files } => {
            let (report, failed) = scrape::check_files(&files);
            print!("{report}");
            anyhow::ensure!(failed == 0, "{failed} file(s) cannot be used");
        }
        Invocation::HashPassword => println!("{}", auth::hash_password(&one_line()?).map_err(anyhow::Error::msg)?),
        Invocation::HashToken => println!("{}", auth::hash_token(&one_line()?)),
    }
    Ok(())
}

/// The nodes that the command line selects.
fn reach(target: &AdminTarget) -> anyhow::Result<ClusterClient> {
    let (addresses, http_config) = match target {
        AdminTarget::Address { address, http_config } => (vec![address.clone()], http_config.clone()),
        AdminTarget::Folder(folder) => {
            let folder = ClusterFolder::new(folder.clone());
            let addresses = folder.members()?.iter().map(|member| format!("https://{}", member.http)).collect();
            (addresses, Some(folder.http_config()))
        }
    };
    ClusterClient::new(addresses, http_config.as_deref())
}

fn wait_for<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

fn administrate(target: &AdminTarget, request: &AdminRequest, report: Report) -> anyhow::Result<()> {
    let cluster = reach(target)?;
    let mut answer = wait_for(admin_client::run(&cluster, request))?;
    // Not fatal: an account that is restricted to some series may list neither.
    let optional = |what: &str, request| {
        wait_for(admin_client::run(&cluster, &request)).inspect_err(|error| eprintln!("tern: {what} were not checked: {error:#}")).ok()
    };
    if matches!((request, &report), (AdminRequest::Status, Report::Status | Report::Json))
        && let Some(mut refused) = optional("rejected samples", AdminRequest::RefusedSamples)
    {
        answer["refusals"] = refused["refusals"].take();
    }
    if matches!(request, AdminRequest::Status) {
        operator::name_file_problems(&mut answer, || optional("the errors of files", AdminRequest::Members));
    }
    if matches!(report, Report::Status)
        && let Some(mut rules) = optional("rules", AdminRequest::Rules)
    {
        answer["ruleGroups"] = rules["groups"].take();
    }
    let report = match report {
        Report::Json => {
            println!("{}", serde_json::to_string_pretty(&answer)?);
            return Ok(());
        }
        Report::Status => operator::status_report(&answer, clock::now_ms()),
        Report::Upgrade => operator::upgrade_report(&answer, version::TERN),
    };
    print!("{}", report.text);
    if report.is_well { Ok(()) } else { exit::leave(1) }
}

/// Reads one line from standard input, without its line ending.
fn one_line() -> anyhow::Result<String> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    let secret = line.trim_end_matches(['\r', '\n']);
    anyhow::ensure!(!secret.is_empty(), "standard input is empty; write the secret there: read -rs SECRET; printf %s \"$SECRET\" | tern …");
    Ok(secret.to_string())
}
