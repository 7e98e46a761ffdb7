//! The command line: `tern server`, `tern config`, `tern init`, `tern admin …`, `tern check …`, `tern test …`, `tern version`. The server's flags are made from the
//! default configuration file, one for each setting, so that they cannot fall behind it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command};
use clap_complete::Shell;

use crate::admin_client::AdminRequest;
use crate::config::{ConfigError, Layers, Manual};
use crate::operator::{
    Backup, BackupLocation, FileLayout, GrowCluster, Import, InitCluster, MoveNodes, Part, Recover, RenewCertificates, Restore, Top,
};
use crate::rule_tool::{CheckRules, TestRules};

/// The end of the year 9999, in milliseconds since 1970.
const LATEST_MS: i64 = 253_402_300_799_999;

/// What the user asked for.
pub enum Invocation {
    Server(Box<Layers>),
    PrintConfig,
    Recover(Recover),
    MoveNodes(MoveNodes),
    Backup {
        target: AdminTarget,
        backup: Backup,
    },
    Restore {
        target: AdminTarget,
        restore: Restore,
    },
    /// Imports samples from another database.
    Import {
        target: AdminTarget,
        import: Import,
    },
    /// Writes the files for a new cluster.
    InitCluster(InitCluster),
    /// Writes the files for one more node.
    GrowCluster(GrowCluster),
    Renew(RenewCertificates),
    Admin {
        target: AdminTarget,
        request: AdminRequest,
        report: Report,
    },
    Top {
        target: AdminTarget,
        top: Top,
    },
    /// Checks Alertmanager configuration files.
    CheckAlertmanager {
        files: Vec<PathBuf>,
    },
    /// Checks Prometheus configuration files.
    CheckConfig {
        files: Vec<PathBuf>,
    },
    CheckRules(CheckRules),
    TestRules(TestRules),
    HashPassword,
    HashToken,
    PrintVersion,
    PrintCompletions(Shell),
    /// Writes a man page for each command into this folder.
    WriteManual(PathBuf),
}

/// How the cluster's response is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// Unchanged, for programs.
    Json,
    /// The state of the nodes, as a table.
    Status,
    /// Which node can be upgraded next.
    Upgrade,
}

/// The nodes that `tern admin` connects to.
pub enum AdminTarget {
    Address {
        address: String,
        http_config: Option<PathBuf>,
    },
    /// Members of the cluster that `tern init` wrote this folder for.
    Folder(PathBuf),
}

/// Reads the process's arguments; prints help and exits where clap does.
pub fn read() -> Result<Invocation, ConfigError> {
    let manual = Manual::read();
    let matches = command(&manual).get_matches();
    interpret(manual, &matches, |name| std::env::var(name).ok())
}

/// The completion script for a shell.
pub fn completions(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(&Manual::read()), "tern", &mut script);
    script
}

/// Writes `tern.1`, `tern-server.1`, ….
pub fn write_manual(folder: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(folder)?;
    clap_mangen::generate_to(command(&Manual::read()), folder)
}

fn interpret(manual: Manual, matches: &ArgMatches, environment: impl Fn(&str) -> Option<String>) -> Result<Invocation, ConfigError> {
    match matches.subcommand() {
        Some(("server", flags)) => Ok(Invocation::Server(Box::new(layers(manual, flags, environment)?))),
        Some(("recover", flags)) => Ok(Invocation::Recover(Recover::read(layers(manual, flags, environment)?, flags))),
        Some(("move", flags)) => Ok(Invocation::MoveNodes(MoveNodes::read(flags))),
        Some(("config", _)) => Ok(Invocation::PrintConfig),
        Some(("init", flags)) => Ok(init_invocation(flags)),
        Some(("backup", flags)) => Ok(Invocation::Backup { target: target(flags), backup: Backup { place: place(flags) } }),
        Some(("restore", flags)) => {
            Ok(Invocation::Restore { target: target(flags), restore: Restore { place: place(flags), part: part(flags) } })
        }
        Some(("import", flags)) => Ok(Invocation::Import { target: target(flags), import: import(flags) }),
        Some(("top", flags)) => Ok(Invocation::Top {
            target: target(flags),
            top: Top {
                interval: Duration::from_secs(flags.get_one::<u64>("interval").copied().unwrap_or(2)),
                rounds: flags.get_one::<u64>("rounds").copied(),
            },
        }),
        Some(("completions", flags)) => Ok(Invocation::PrintCompletions(flags.get_one::<Shell>("shell").copied().unwrap_or(Shell::Bash))),
        Some(("man", flags)) => Ok(Invocation::WriteManual(path(flags, "folder"))),
        Some(("admin", admin)) => Ok(admin_invocation(admin)),
        Some(("check", check)) => Ok(check_invocation(check)),
        Some(("test", test)) => Ok(test_invocation(test)),
        Some(("hash-password", _)) => Ok(Invocation::HashPassword),
        Some(("hash-token", _)) => Ok(Invocation::HashToken),
        _ => Ok(Invocation::PrintVersion),
    }
}

fn layers(manual: Manual, flags: &ArgMatches, environment: impl Fn(&str) -> Option<String>) -> Result<Layers, ConfigError> {
    let names: Vec<String> = manual.entries.iter().map(|entry| entry.name.clone()).collect();
    let mut layers = Layers::defaults(manual);
    if let Some(path) = flags.get_one::<PathBuf>("config") {
        layers.lay_file(path)?;
    }
    layers.lay_environment(environment);
    for name in names {
        if let Some(value) = flags.get_one::<String>(&name) {
            layers.lay_flag(&name, value.clone())?;
        }
    }
    Ok(layers)
}

fn init_invocation(flags: &ArgMatches) -> Invocation {
    let folder = flags.get_one::<PathBuf>("folder").cloned().unwrap_or_default();
    let aliases = flags.get_many::<String>("alias").into_iter().flatten().cloned().collect();
    let place = if flags.get_flag("here") { FileLayout::Here } else { FileLayout::Host };
    match flags.get_one::<String>("add") {
        Some(host) => Invocation::GrowCluster(GrowCluster {
            folder,
            host: host.clone(),
            instead_of: flags.get_one::<u64>("instead-of").copied(),
            aliases,
        }),
        None if flags.get_flag("renew") => Invocation::Renew(RenewCertificates { folder, aliases }),
        None => {
            let hosts = flags.get_many::<String>("hosts").into_iter().flatten().cloned().collect();
            Invocation::InitCluster(InitCluster { folder, hosts, aliases, place })
        }
    }
}

fn place(flags: &ArgMatches) -> BackupLocation {
    flags.get_one::<BackupLocation>("place").cloned().unwrap_or(BackupLocation::Folder(PathBuf::new()))
}

fn path(flags: &ArgMatches, name: &str) -> PathBuf {
    flags.get_one::<PathBuf>(name).cloned().unwrap_or_default()
}

fn part(flags: &ArgMatches) -> Part {
    let time = |name, default| flags.get_one::<i64>(name).copied().unwrap_or(default);
    Part { selector: flags.get_one::<String>("match").cloned(), start_ms: time("start", 0), end_ms: time("end", LATEST_MS) }
}

fn import(flags: &ArgMatches) -> Import {
    Import {
        source: flags.get_one::<String>("source").cloned().unwrap_or_default(),
        source_config: flags.get_one::<PathBuf>("source-http-config").cloned(),
        part: part(flags),
        labels: flags.get_many::<String>("label").into_iter().flatten().cloned().collect(),
        progress: path(flags, "progress"),
    }
}

fn target(flags: &ArgMatches) -> AdminTarget {
    match flags.get_one::<PathBuf>("cluster") {
        Some(folder) => AdminTarget::Folder(folder.clone()),
        None => AdminTarget::Address {
            address: flags.get_one::<String>("http").cloned().unwrap_or_default(),
            http_config: flags.get_one::<PathBuf>("http-config").cloned(),
        },
    }
}

fn admin_invocation(admin: &ArgMatches) -> Invocation {
    let target = target(admin);
    let id = |flags: &ArgMatches, name: &str| flags.get_one::<u64>(name).copied().unwrap_or_default();
    let request = match admin.subcommand() {
        Some(("members", _)) => AdminRequest::Members,
        Some(("remove", flags)) => AdminRequest::Remove { node: id(flags, "node") },
        Some(("replace", flags)) => AdminRequest::Replace { old: id(flags, "old"), new: id(flags, "new") },
        Some(("transfer-leader", flags)) => {
            AdminRequest::TransferLeader { group: id(flags, "group"), to: flags.get_one::<u64>("to").copied() }
        }
        _ => AdminRequest::Status,
    };
    let report = match admin.subcommand() {
        Some(("status", flags)) if !flags.get_flag("json") => Report::Status,
        Some(("upgrade-check", _)) => Report::Upgrade,
        _ => Report::Json,
    };
    Invocation::Admin { target, request, report }
}

fn files(flags: &ArgMatches) -> Vec<PathBuf> {
    flags.get_many::<PathBuf>("files").into_iter().flatten().cloned().collect()
}

fn check_invocation(check: &ArgMatches) -> Invocation {
    match check.subcommand() {
        Some(("rules", flags)) => Invocation::CheckRules(CheckRules {
            files: files(flags),
            lint_is_fatal: flags.get_flag("lint-fatal"),
            is_experimental: flags.get_flag("experimental"),
        }),
        Some(("alertmanager", flags)) => Invocation::CheckAlertmanager { files: files(flags) },
        Some(("config", flags)) => Invocation::CheckConfig { files: files(flags) },
        _ => Invocation::PrintVersion,
    }
}

fn test_invocation(test: &ArgMatches) -> Invocation {
    match test.subcommand() {
        Some(("rules", flags)) => Invocation::TestRules(TestRules {
            files: files(flags),
            run: flags.get_many::<String>("run").into_iter().flatten().cloned().collect(),
            is_experimental: flags.get_flag("experimental"),
        }),
        _ => Invocation::PrintVersion,
    }
}

fn command(manual: &Manual) -> Command {
    Command::new("tern")
        .about("A replicated, highly available time-series database for metrics")
        .version(crate::version::TERN)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(server_command(manual))
        .subcommand(Command::new("config").about("Print the default configuration file: every setting and its meaning"))
        .subcommand(init_command())
        .subcommand(admin_command())
        .subcommand(top_command())
        .subcommands(backup_commands())
        .subcommands([MoveNodes::command(), Recover::command(server_command(manual))])
        .subcommand(check_command())
        .subcommand(test_command())
        .subcommand(Command::new("hash-password").about("Read a password from standard input and print what auth.file keeps of it"))
        .subcommand(Command::new("hash-token").about("Read a token from standard input and print what auth.file keeps of it"))
        .subcommand(
            Command::new("completions")
                .about("Print what a shell completes `tern` with: tern completions bash > /etc/bash_completion.d/tern")
                .arg(Arg::new("shell").required(true).value_parser(clap::value_parser!(Shell))),
        )
        .subcommand(
            Command::new("man")
                .about("Write the pages of the manual, made from what --help says")
                .arg(Arg::new("folder").value_name("FOLDER").required(true).value_parser(clap::value_parser!(PathBuf))),
        )
        .subcommand(Command::new("version").about("Print the version"))
}

fn top_command() -> Command {
    let number = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("NUMBER").value_parser(clap::value_parser!(u64).range(1..)).help(help)
    };
    Command::new("top")
        .about("Show what the nodes do now: samples and queries a second, running queries, the metrics with most series")
        .arg(number("interval", "Seconds between two screens").default_value("2"))
        .arg(number("rounds", "Screens until it ends; default: until Ctrl-C"))
        .args(target_arguments())
}

fn server_command(manual: &Manual) -> Command {
    let file = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .env("TERN_CONFIG")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Configuration file; see `tern config`");
    let flags = manual.entries.iter().map(|entry| {
        let section = entry.name.split_once('.').map_or("node", |(section, _)| section);
        let default = if entry.default.is_empty() { "empty" } else { &entry.default };
        Arg::new(entry.name.clone())
            .long(entry.flag())
            .value_name("VALUE")
            .action(ArgAction::Set)
            .allow_hyphen_values(true)
            .help_heading(format!("Settings of {section}"))
            .help(format!("{} [default: {default}] [env: {}]", entry.help, entry.variable()))
    });
    Command::new("server").about("Run a node").arg(file).args(flags)
}

/// Options that `check rules` and `test rules` share.
fn rule_command(about: &'static str, files: Arg) -> Command {
    let experimental = Arg::new("experimental")
        .long("experimental")
        .action(ArgAction::SetTrue)
        .help("Allow all experimental parts of PromQL, as a server with features= does");
    Command::new("rules").about(about).arg(files.num_args(0..).value_parser(clap::value_parser!(PathBuf))).arg(experimental)
}

fn check_command() -> Command {
    let lint_fatal = Arg::new("lint-fatal").long("lint-fatal").action(ArgAction::SetTrue).help("Exit with 3 when there are warnings");
    let files = Arg::new("files").value_name("FILE").help("Rule files; none: standard input");
    let rules = rule_command("Check rule files, as promtool does", files).arg(lint_fatal);
    let files = Arg::new("files").value_name("FILE").required(true).num_args(1..).value_parser(clap::value_parser!(PathBuf));
    let alertmanager = Command::new("alertmanager")
        .about("Check Alertmanager's configuration files and the templates they name")
        .arg(files.clone().help("Configuration file, as alertmanager.config_file names it"));
    let config = Command::new("config")
        .about("Check Prometheus' configuration files, with the files of jobs that they name")
        .arg(files.help("Configuration file, as prometheus_config names it"));
    Command::new("check")
        .about("Check files before a server reads them")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(rules)
        .subcommand(alertmanager)
        .subcommand(config)
}

fn test_command() -> Command {
    let run =
        Arg::new("run").long("run").value_name("PATTERN").action(ArgAction::Append).help("Only tests whose names match; may be repeated");
    let files = Arg::new("files").value_name("FILE").required(true).help("Files of tests, in promtool's format");
    let rules = rule_command("Run unit tests of rules, as promtool does", files).arg(run);
    Command::new("test")
        .about("Test files before a server reads them")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(rules)
}

fn init_command() -> Command {
    let folder = Arg::new("folder")
        .long("folder")
        .value_name("FOLDER")
        .default_value("tern-cluster")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Folder to be written, or, with --add or --renew, the one that was");
    let hosts = Arg::new("hosts")
        .value_name("HOST")
        .num_args(1..)
        .required_unless_present_any(["add", "renew"])
        .help("Where the nodes will be, as all of them and their users reach it: HOST or HOST:PORT (9201). One, three or five");
    let add = Arg::new("add").long("add").value_name("HOST").conflicts_with("hosts").help("Write the files of a further node");
    let here =
        Arg::new("here").long("here").action(ArgAction::SetTrue).help("Nodes start from the folder itself, and keep their data there");
    let alias = Arg::new("alias")
        .long("alias")
        .value_name("NAME")
        .action(ArgAction::Append)
        .help("A further name or address that users reach nodes by, such as a load balancer's: certificates hold it. May be repeated");
    let instead_of = Arg::new("instead-of")
        .long("instead-of")
        .value_name("ID")
        .requires("add")
        .value_parser(clap::value_parser!(u64))
        .help("With --add: the dead node that the new one replaces");
    let renew = Arg::new("renew").long("renew").action(ArgAction::SetTrue).help("Write new certificates for all nodes and authorities");
    let arguments = [hosts, add, renew.conflicts_with_all(["hosts", "add"]), instead_of, alias, folder, here];
    Command::new("init").about("Write configuration, certificates and accounts for a new cluster").args(arguments)
}

/// Options that select the cluster.
fn target_arguments() -> [Arg; 3] {
    let http = Arg::new("http")
        .long("http")
        .global(true)
        .value_name("ADDRESS")
        .default_value("127.0.0.1:9201")
        .help("HTTP address of any live member; with https:// in front where it speaks TLS");
    let http_config = Arg::new("http-config")
        .long("http-config")
        .global(true)
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Credentials and TLS, as promtool's --http.config.file: basic_auth, authorization, tls_config");
    let cluster = Arg::new("cluster")
        .long("cluster")
        .global(true)
        .value_name("FOLDER")
        .env("TERN_CLUSTER_FOLDER")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Folder that `tern init` wrote: has the addresses and credentials. Instead of --http and --http-config");
    [http, http_config, cluster]
}

/// Options that select samples.
fn part_arguments() -> [Arg; 3] {
    let time = |name: &'static str, help: &'static str| {
        let parse = |text: &str| formats::time_text::parse_time(text).ok_or("write 2026-12-20T08:00:00Z or seconds since 1970");
        Arg::new(name).long(name).value_name("TIME").value_parser(parse).help(help)
    };
    let selector = Arg::new("match").long("match").value_name("SELECTOR").help("Only these series, such as {job=\"node\"}");
    [selector, time("start", "Only samples from then on"), time("end", "Only samples until then")]
}

fn backup_commands() -> [Command; 3] {
    let place = |help: &'static str| {
        Arg::new("place").value_name("PLACE").required(true).value_parser(clap::value_parser!(BackupLocation)).help(help)
    };
    let backup = Command::new("backup")
        .about("Copy all samples of a running cluster into files, one a day; later only days that have changed")
        .arg(place("A folder, or s3://BUCKET/PREFIX; one with earlier backups goes on from them"))
        .args(target_arguments());
    let restore = Command::new("restore")
        .about("Write samples of a backup into a running cluster, be it the same or a new one")
        .arg(place("What `tern backup` wrote: a folder, or s3://BUCKET/PREFIX"))
        .args(part_arguments())
        .args(target_arguments());
    let source = Arg::new("source")
        .value_name("SOURCE")
        .required(true)
        .help("Prometheus' data directory or a snapshot of it, or the address of a VictoriaMetrics: http://HOST:8428");
    let source_config = Arg::new("source-http-config")
        .long("source-http-config")
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Credentials and TLS for the source's address, in the form of --http-config");
    let progress = Arg::new("progress")
        .long("progress")
        .value_name("FILE")
        .default_value("tern-import.progress")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Remembers what is done; the same command goes on after it");
    let is_label = |text: &str| match text.split_once('=') {
        Some((name, _)) if !name.is_empty() => Ok(text.to_owned()),
        _ => Err("write NAME=VALUE"),
    };
    let label = Arg::new("label").long("label").value_name("NAME=VALUE").action(ArgAction::Append).value_parser(is_label).help(
        "Added to the series that lack it: what Prometheus adds when it writes elsewhere (external_labels) is not in its own files. May be repeated",
    );
    let import = Command::new("import")
        .about("Write the samples of a Prometheus or a VictoriaMetrics into a running cluster")
        .arg(source)
        .args([source_config, label, progress])
        .args(part_arguments())
        .args(target_arguments());
    [backup, restore, import]
}

fn admin_command() -> Command {
    let node = |name: &'static str, help: &'static str| Arg::new(name).required(true).value_parser(clap::value_parser!(u64)).help(help);
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue).help("For programs");
    Command::new("admin")
        .about("Look after a running cluster")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args(target_arguments())
        .subcommand(Command::new("status").about("Nodes, and what is wrong and what to do; exits with 1 when something is").arg(json))
        .subcommand(
            Command::new("upgrade-check")
                .about("Which node can be upgraded next to the version of this program; exits with 1 while the cluster is not well"),
        )
        .subcommand(Command::new("members").about("Members and their addresses"))
        .subcommand(Command::new("remove").about("Remove a member; its shards move to others").arg(node("node", "Member's id")))
        .subcommand(
            Command::new("replace")
                .about("Give a dead member's replicas to a member that has joined")
                .arg(node("old", "Id of the dead member"))
                .arg(node("new", "Id of its successor")),
        )
        .subcommand(
            Command::new("transfer-leader")
                .about("Move a group's leadership")
                .arg(node("group", "0 is the meta group, shard s is group s + 1"))
                .arg(Arg::new("to").long("to").value_parser(clap::value_parser!(u64)).help("Member's id; default: any other")),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(arguments: &[&str]) -> Result<Invocation, ConfigError> {
        let manual = Manual::read();
        let matches = command(&manual).try_get_matches_from(arguments).expect("known arguments");
        interpret(manual, &matches, |_| None)
    }

    #[test]
    fn every_setting_is_a_flag() {
        let Ok(Invocation::Server(layers)) = run(&["tern", "server", "--data-dir", "/tmp/x", "--query-samples-max", "7"]) else {
            panic!("a server invocation");
        };
        assert_eq!(layers.text("data_dir"), "/tmp/x");
        assert_eq!(layers.text("query.samples_max"), "7");
        command(&Manual::read()).debug_assert();
    }

    /// The commands in code blocks and between backticks, without pipes, redirections and comments.
    fn commands_of(document: &str) -> Vec<Vec<String>> {
        let mut is_block = false;
        let mut pieces: Vec<&str> = Vec::new();
        for line in document.lines() {
            if line.starts_with("```") {
                is_block = !is_block;
            } else if is_block {
                pieces.push(line);
            } else {
                pieces.extend(line.split('`').skip(1).step_by(2));
            }
        }
        let ends = |word: &&str| !word.contains('…') && !word.starts_with(['|', '>', '<', '#', '&', ';']);
        let words = |piece: &str| {
            let words: Vec<&str> = piece.split_whitespace().skip_while(|word| *word == "sudo").take_while(ends).collect();
            let is_ours = words.first().is_some_and(|first| *first == "tern" || first.ends_with("/tern"));
            // Names that stand for numbers.
            let plain = |word: &&str| {
                if matches!(*word, "OLD" | "NEW" | "NODE") { "1".to_owned() } else { word.trim_matches(['\'', '"', ';']).to_owned() }
            };
            words.iter().filter(|_| is_ours).map(plain).collect::<Vec<String>>()
        };
        pieces
            .into_iter()
            .map(words)
            .filter(|words| words.len() > 1 && words[1].starts_with(|first: char| first.is_ascii_lowercase()))
            .collect()
    }

    #[test]
    fn documents_name_commands_that_exist() {
        use clap::error::ErrorKind::{InvalidSubcommand, InvalidValue, UnknownArgument, ValueValidation};
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut count = 0;
        for file in ["README.md", "deploy/README.md", "deploy/runbook.md"] {
            for command_words in commands_of(&std::fs::read_to_string(root.join(file)).expect("a document")) {
                count += 1;
                let refused = command(&Manual::read()).try_get_matches_from(&command_words).err();
                let is_wrong = |kind| matches!(kind, InvalidSubcommand | InvalidValue | UnknownArgument | ValueValidation);
                let wrong = refused.filter(|error| is_wrong(error.kind()));
                assert!(
                    wrong.is_none(),
                    "{file}: {}: {}",
                    command_words.join(" "),
                    wrong.map(|error| error.to_string()).unwrap_or_default()
                );
            }
        }
        assert!(count > 30, "only {count} commands were found");
    }

    #[test]
    fn completions_and_manual_know_all_commands() {
        let script = String::from_utf8(completions(Shell::Bash)).expect("text");
        let folder = tempfile::tempdir().expect("a folder");
        write_manual(folder.path()).expect("pages");
        for command in ["server", "backup", "restore", "import", "top", "admin"] {
            assert!(script.contains(&format!("tern__subcmd__{command}")) || script.contains(&format!("tern__{command}")), "{command}");
            let page = std::fs::read_to_string(folder.path().join(format!("tern-{command}.1"))).expect("a page");
            assert!(page.contains(".SH") && page.contains(command));
        }
    }

    #[test]
    fn rule_files_are_named_one_after_the_other() {
        let Ok(Invocation::CheckRules(check)) = run(&["tern", "check", "rules", "a.yml", "b.yml", "--lint-fatal"]) else {
            panic!("a check of rules");
        };
        assert!(check.files.len() == 2 && check.lint_is_fatal && !check.is_experimental);
        assert!(matches!(run(&["tern", "check", "rules"]), Ok(Invocation::CheckRules(check)) if check.files.is_empty()));
        let Ok(Invocation::TestRules(test)) = run(&["tern", "test", "rules", "--run", "a", "--run", "b", "t.yml"]) else {
            panic!("a test of rules");
        };
        assert_eq!((test.files.len(), test.run), (1, vec!["a".to_owned(), "b".to_owned()]));
    }

    #[test]
    fn admin_requests_carry_their_ids() {
        let Ok(Invocation::Admin { target, request, report }) = run(&["tern", "admin", "replace", "2", "4", "--http", "h:1"]) else {
            panic!("an admin invocation");
        };
        assert!(matches!(target, AdminTarget::Address { address, .. } if address == "h:1") && report == Report::Json);
        assert!(matches!(request, AdminRequest::Replace { old: 2, new: 4 }));
        let status = |more: &[&str]| run(&[&["tern", "admin", "status", "--cluster", "f"], more].concat());
        assert!(matches!(status(&[]), Ok(Invocation::Admin { target: AdminTarget::Folder(_), report: Report::Status, .. })));
        assert!(matches!(status(&["--json"]), Ok(Invocation::Admin { report: Report::Json, .. })));
    }
}
