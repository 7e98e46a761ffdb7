//! Whole configuration files: valid ones are accepted, invalid ones are rejected with Alertmanager's messages.

use std::fs;

use alerting::manager::config::{Config, WITHOUT_FILE, is_address};
use alerting::manager::default_templates;
use alerting::manager::routing::{NOTIFY_LABEL, RoutingTree};
use model::labels::LabelSet;

use crate::shared;

fn parse(path: &std::path::Path) -> Result<Config, String> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()));
    Config::parse(&path.file_name().unwrap().to_string_lossy(), &text).map_err(|error| error.to_string())
}

#[test]
fn valid_files_are_taken_and_print_as_valid_files() {
    let Some(folder) = shared("alertmanager/valid") else { return };
    let mut count = 0;
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let config = parse(&path).unwrap_or_else(|error| panic!("{error}"));
        let printed = config.print();
        let again = Config::parse("printed", &printed).unwrap_or_else(|error| panic!("{}: {error}\n{printed}", path.display()));
        assert_eq!(again.print(), printed, "{}", path.display());
        let errors = config.template_errors(&default_templates([]).unwrap());
        assert!(errors.iter().all(|error| !error.contains(".default.")), "{}: {errors:?}", path.display());
        for secret in ["mysecret", "asd132", "qwe456", "xoxb", "token123", "secret_ket", "XXXXXXXX", "xxxxxxxx"] {
            assert!(!printed.contains(secret), "{} shows {secret}:\n{printed}", path.display());
        }
        count += 1;
    }
    assert_eq!(count, 15);
}

#[test]
fn a_password_in_a_url_is_not_printed_whatever_the_field() {
    for receiver in [
        "sns_configs: [{topic_arn: t, api_url: 'https://user:hidden@sns.test'}]",
        "pushover_configs: [{user_key: k, token: t, url: 'https://user:hidden@link.test/{{ .Status }}'}]",
        "webex_configs: [{room_id: r, api_url: 'https://user:hidden/too@webex.test', http_config: {authorization: {credentials: c}}}]",
    ] {
        let printed = Config::parse("file", &format!("{{route: {{receiver: r}}, receivers: [{{name: r, {receiver}}}]}}")).unwrap().print();
        assert!(printed.contains("user:xxxxx@") && !printed.contains("hidden"), "{printed}");
    }
}

#[test]
fn invalid_files_are_refused_in_the_words_of_alertmanager() {
    let Some(table) = shared("alertmanager/invalid.tsv") else { return };
    let table = fs::read_to_string(table).unwrap();
    for row in table.lines().skip(1) {
        let columns: Vec<&str> = row.split('\t').collect();
        let [file, _, words] = columns[..] else { panic!("{row}") };
        let error = parse(&shared("alertmanager/invalid").unwrap().join(file)).expect_err(file);
        assert!(error.contains(words), "{file}: expected {words:?}, got {error:?}");
        let place = error.strip_prefix(&format!("{file}:")).expect("the file is named");
        assert!(place.starts_with(|first: char| first.is_ascii_digit()), "the line is named: {error}");
    }
}

/// The fields that the parser of amtool 0.25 knows, all sections together. It rejects any other.
const KNOWN_TO_AMTOOL: &str = "
active_time_intervals api_key api_key_file api_secret api_url api_url_file attributes auth_identity auth_password auth_password_file
auth_secret auth_username authorization basic_auth bearer_token bearer_token_file bot_token callback_id channel chat_id class client
client_id client_secret client_secret_file client_url color component confirm continue corp_id credentials credentials_file custom_fields
days_of_month description details disable_notifications discord_configs dismiss_text email_configs enable_http2 end_time endpoint_params
entity entity_display_name equal expire fallback fields follow_redirects footer from global group group_by group_interval group_wait
headers hello href html http_config icon_emoji icon_url id image_url images inhibit_rules insecure_skip_verify link_names links location
matchers max_alerts message message_type months monitoring_tool mrkdwn_in mute_time_intervals name note ok_text oauth2 opsgenie_api_key
opsgenie_api_key_file opsgenie_api_url opsgenie_configs pagerduty_configs pagerduty_url parse_mode password password_file phone_number
pretext priority profile proxy_url pushover_configs receiver receivers region repeat_interval require_tls resolve_timeout responders retry
role_arn room_id route routes routing_key routing_key_file secret_key access_key send_resolved server_name service_key service_key_file
severity short short_fields sigv4 slack_api_url slack_api_url_file slack_configs smarthost smtp_auth_identity smtp_auth_password
smtp_auth_password_file smtp_auth_secret smtp_auth_username smtp_from smtp_hello smtp_require_tls smtp_smarthost sns_configs sound source
source_matchers src start_time state_message style subject summary tags target_arn target_matchers telegram_api_url telegram_configs
templates text thumb_url time_intervals times title title_link tls_config to to_party to_tag to_user token topic_arn type update_alerts url
url_title user_key username value victorops_api_key victorops_api_key_file victorops_api_url victorops_configs webex_api_url webex_configs
webhook_configs webhook_url wechat_api_corp_id wechat_api_secret wechat_api_url wechat_configs weekdays years agent_id actions alt";

#[test]
fn nothing_is_printed_that_debians_amtool_does_not_know_unless_it_is_used() {
    let Some(folder) = shared("alertmanager/valid") else { return };
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let given = fs::read_to_string(&path).unwrap();
        if given.contains("rocketchat_configs") || given.contains("mattermost_configs") {
            // It knows nothing of such receivers.
            continue;
        }
        for line in parse(&path).unwrap().print().lines() {
            let field = line.trim_start_matches([' ', '-']).split(':').next().unwrap_or_default();
            let is_field =
                !field.is_empty() && field.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
            // Names of labels, headers and attributes are no fields.
            let is_known = !is_field || KNOWN_TO_AMTOOL.split_whitespace().any(|known| known == field) || given.contains(field);
            let in_details = ["firing", "resolved", "num_firing", "num_resolved"].contains(&field);
            assert!(is_known || in_details, "{} prints {line:?}", path.display());
        }
    }
}

#[test]
fn routes_lead_where_the_public_examples_say() {
    let Some(folder) = shared("alertmanager/valid") else { return };
    let receivers = |file: &str, value: &str| {
        let tree = RoutingTree::new(&parse(&folder.join(file)).unwrap());
        let labels = LabelSet::from([("test".to_owned(), value.to_owned())]);
        tree.route(&labels).into_iter().map(|node| node.receiver.clone()).collect::<Vec<_>>()
    };
    assert_eq!(receivers("conf.routing.yml", "1"), ["test1"]);
    assert_eq!(receivers("conf.routing.yml", "2"), ["test1", "test2"]);
    assert_eq!(receivers("conf.routing.yml", "3"), ["default"]);
    assert_eq!(receivers("conf.routing-reverted.yml", "2"), ["test2", "test1"]);
}

#[test]
fn refusals_beyond_the_files_have_the_words_of_alertmanager() {
    let receivers = "receivers: [{name: a}]";
    for (text, words) in [
        ("", "1:1: no route provided in config"),
        ("route: {}\nreceivers: []", "root route must specify a default receiver"),
        ("route: {receiver: a, matchers: [a=b]}\n", "root route must not have any matchers"),
        ("route: {receiver: a, continue: true}\n", "cannot have continue in root route"),
        ("route: {receiver: a, mute_time_intervals: [x]}\n", "root route must not have any mute time intervals"),
        ("route: {receiver: b}\n", "undefined receiver \"b\" used in route"),
        ("route: {receiver: a, routes: [{active_time_intervals: [x]}]}\n", "undefined time interval \"x\" used in route"),
        ("route: {receiver: a, group_by: ['...', b]}\n", "cannot have wildcard group_by (`...`) and other labels at the same time"),
        ("route: {receiver: a, group_by: [b, b]}\n", "duplicated label \"b\" in group_by"),
        ("route: {receiver: a, group_interval: 0s}\n", "group_interval cannot be zero"),
        ("route: {receiver: a, repeat_interval: 0s}\n", "repeat_interval cannot be zero"),
        ("route: {receiver: a}\ntime_intervals: [{name: x}, {name: x}]\n", "time interval \"x\" is not unique"),
        ("route: {receiver: a}\nglobal: {smtp_smarthost: host}\n", "missing port in address"),
        ("route: {receiver: a}\nroute: {}\n", "already defined at line 1"),
    ] {
        let error = Config::parse("f", &format!("{text}{receivers}")).map(|_| ()).expect_err(text).to_string();
        let error = if text.is_empty() || text.contains("receivers") { Config::parse("f", text).unwrap_err().to_string() } else { error };
        assert!(error.contains(words), "{text}: {error}");
    }
    let twice = Config::parse("f", "route: {receiver: a}\nreceivers:\n- name: a\n- name: a").unwrap_err().to_string();
    assert_eq!(twice, "f:4:3: notification config name \"a\" is not unique");
}

#[test]
fn addresses_are_receivers_without_any_file() {
    let mut config = Config::parse("none", WITHOUT_FILE).unwrap();
    config.add_direct("http://a.test/{{ x").unwrap();
    assert_eq!(config.template_errors(&default_templates([]).unwrap()), [""; 0], "an address is no template");
    let name = config.add_direct("http://a.test/secret").unwrap();
    assert_eq!(config.add_direct("http://a.test/secret").unwrap(), name);
    assert!(name.starts_with("http://a.test/") && !name.contains("secret"), "{name}");
    assert_eq!(config.receivers.len(), 3);
    assert!(config.add_direct("ftp://a.test").unwrap_err().contains("unsupported scheme"));
    assert!(config.add_direct("a@b.test").unwrap_err().contains("set smtp_smarthost under global"));
    assert!(config.add_direct("\"Alerts: prod\" <a@b.test>").unwrap_err().contains("set smtp_smarthost under global"));
    assert!(config.add_direct("user:secret@a.test").unwrap_err().contains("no mail address"));
    let direct = LabelSet::from([(NOTIFY_LABEL.to_owned(), name.clone())]);
    assert_eq!(RoutingTree::new(&config).route(&direct)[0].receiver, name);
    assert!(is_address("http://a.test") && is_address("a@b.test") && !is_address("team-db"));
}

#[test]
fn texts_that_are_no_templates_are_found_before_anybody_is_told() {
    let text = "route: {receiver: a}\nreceivers: [{name: a, pushover_configs: [{token: t, user_key: u, title: '{{ if }}'}]}]";
    let errors = Config::parse("f", text).unwrap().template_errors(&default_templates([]).unwrap());
    assert!(errors.len() == 1 && errors[0].starts_with("receiver \"a\": text:1:"), "{errors:?}");
}

#[test]
fn fields_of_a_later_version_are_left_out_and_the_rest_is_used() {
    let text = "
global: {smtp_pool: 4}
escalation: {}
route: {receiver: a, routes: [{receiver: b, matchers: [team=b], priority: 1}]}
inhibit_rules: [{source_matchers: [a=b], target_matchers: [c=d], grace: 1m}]
receivers:
- {name: a, pigeon_configs: [{}], webhook_configs: [&hook {url: 'http://a.test', retries: 2, http_config: {tls_config: {curves: []}}}]}
- {name: b, webhook_configs: [*hook]}
";
    let config = Config::parse_usable("f", text).unwrap();
    let names: Vec<&str> = config.left_out.iter().filter_map(|error| error.message.split(' ').nth(1)).collect();
    assert_eq!(names, ["smtp_pool", "escalation", "priority", "grace", "pigeon_configs", "retries", "curves"]);
    assert!(config.receivers.iter().all(|receiver| receiver.integrations.len() == 1));
    assert_eq!(RoutingTree::new(&config).route(&LabelSet::from([("team".to_owned(), "b".to_owned())]))[0].receiver, "b");
    assert!(Config::parse("f", text).is_err());
}

#[test]
fn fields_that_are_mistakes_are_not_left_out() {
    for (rest, field) in [
        ("route: {receiver: a, group_wiat: 1m}", "group_wiat"),
        ("route: {receiver: a, routes: [{match_labels: {a: b}}]}", "match_labels"),
        ("route: {receiver: a, routes: [{matchers: [a=b], c=d}]}", "c=d"),
        ("route: {receiver: a}\nwebhook_configs: []", "webhook_configs"),
        ("route: {receiver: a}\nrepeat_interval: 1h", "repeat_interval"),
        ("route: {receiver: a}\ntime_intervals: [{name: x, time_intervals: [{holidays: [de]}]}]", "holidays"),
    ] {
        let error = Config::parse_usable("f", &format!("receivers: [{{name: a}}]\n{rest}")).map(drop).expect_err(rest).to_string();
        assert!(error.contains(&format!("field {field} not found")), "{error}");
    }
}

#[test]
fn what_a_configuration_expands_to_is_limited() {
    let long = "x".repeat(100_000);
    let list = |count: usize, element: &dyn Fn(usize) -> String| (0..count).map(element).collect::<Vec<_>>().join(",");
    let (routes, names) = ("{},".repeat(1500), list(1500, &|number| format!("{{name: r{number}}}")));
    let hooks = list(15, &|number| format!("{{name: r{number}, webhook_configs: [{}]}}", "{url: 'http://a.test'},".repeat(100)));
    let patterns = list(17_000, &|number| format!("a=~{number}"));
    for (receivers, rest, cure) in [
        ("", format!("route: {{receiver: a, labels: {{note: {long}}}, routes: [{routes}]}}"), "every route"),
        ("", format!("route: {{receiver: a, routes: [{{matchers: [a={long}], routes: [{routes}]}}]}}"), "every route"),
        (names.as_str(), format!("route: {{receiver: a, group_by: [{long}]}}"), "every route"),
        (hooks.as_str(), format!("route: {{receiver: a}}\nglobal: {{http_config: {{bearer_token: {long}}}}}"), "copy of `global`"),
        ("", format!("route: {{receiver: a}}\ninhibit_rules: [{{source_matchers: ['{patterns}']}}]"), "simpler regular expressions"),
        ("", format!("route: {{receiver: a}}\ntemplates: [&long {long}{}]", ", *long".repeat(350) + &", ''".repeat(20_000)), "an alias"),
    ] {
        let error = Config::parse("f", &format!("receivers: [{{name: a}}, {receivers}]\n{rest}")).map(drop).expect_err(cure).to_string();
        assert!(error.contains("more than 128 MiB") && error.contains(cure), "{error}");
    }

    let text = format!("receivers: [{{name: a}}]\nroute: {{receiver: a}}\nglobal: {{http_config: {{bearer_token: {}}}}}", long.repeat(9));
    let mut config = Config::parse("f", &text).unwrap();
    let refusal = (0..200).find_map(|number| config.add_direct(&format!("http://a.test/{number}")).err());
    assert!(refusal.is_some_and(|error| error.contains("copy of `global`")));
}

#[test]
fn thousands_of_routes_and_receivers_are_within_the_limit() {
    let ca = format!("{}\\n", "A".repeat(64)).repeat(40);
    let route =
        |number| format!("  - {{receiver: r{number}, matchers: ['team=~\"team-{number}-.*\"'], match_re: {{severity: page|ticket}}}}\n");
    let receiver = |number| format!("- {{name: r{number}, webhook_configs: [{{url: 'http://a.test/{number}'}}]}}\n");
    let text = format!(
        "global: {{http_config: {{tls_config: {{ca: \"{ca}\"}}}}}}\nroute:\n  receiver: r0\n  routes:\n{}receivers:\n{}",
        (0..4000).map(route).collect::<String>(),
        (0..4000).map(receiver).collect::<String>()
    );
    let tree = RoutingTree::new(&Config::parse("f", &text).unwrap());
    let labels = LabelSet::from([("team".to_owned(), "team-3999-a".to_owned()), ("severity".to_owned(), "page".to_owned())]);
    assert_eq!(tree.route(&labels)[0].receiver, "r3999");
}

#[test]
fn what_groups_copy_from_a_receiver_is_limited() {
    let parse = |bytes: usize, count: usize| {
        let (name, hooks) = ("x".repeat(bytes), "{url: 'http://a.test'},".repeat(count));
        Config::parse("f", &format!("route: {{receiver: {name}}}\nreceivers: [{{name: {name}, webhook_configs: [{hooks}]}}]"))
    };
    assert!(parse(1025, 1).is_err_and(|error| error.to_string().contains("longer than 1024 bytes")));
    assert!(parse(1, 101).is_err_and(|error| error.to_string().contains("more than 100 integrations")));
    let address = format!("http://a.test/{}", "x".repeat(4096));
    assert!(parse(1024, 100).unwrap().check_direct(&address).unwrap_err().contains("longer than 4096 bytes"));
}

#[test]
fn patterns_are_charged_for_what_their_searches_keep() {
    let parse = |count: usize, end: &str| {
        let routes: String = (0..count).map(|number| format!("{{match_re: {{a: 'db{number}-{end}'}}}},")).collect();
        Config::parse("f", &format!("receivers: [{{name: a}}]\nroute: {{receiver: a, routes: [{routes}]}}"))
    };
    assert!(parse(3000, "[0-9]+").is_ok() && parse(4500, ".*").is_ok());
    assert!(parse(4500, "[0-9]+").is_err_and(|error| error.to_string().contains("simpler regular expressions")));
}
