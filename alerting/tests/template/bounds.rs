//! Templates come from users: any template finishes quickly and safely.

use std::cell::Cell;

use alerting::template::{Context, Escaping, FunctionTable, SharedBudget, Templates, Value};
use proptest::prelude::*;

use crate::allocator::{self, peak_of};
use crate::expand_rule;

#[test]
fn what_would_not_end_is_ended() {
    let cases = [
        ("{{ define \"t\" }}{{ template \"t\" }}{{ end }}{{ template \"t\" }}", "does \"t\" call itself?"),
        ("{{ range 100000 }}{{ range 100000 }}{{ end }}{{ end }}", "steps"),
        ("{{ $x := \"aaaaaaaaaa\" }}{{ range 100 }}{{ $x = print $x $x }}{{ end }}", "is longer than"),
        ("{{ $x := \"x\" }}{{ range 30 }}{{ $x = (toTime 0).AppendFormat $x $x }}{{ end }}", "steps"),
        ("{{ $f := \"%.0[1]s\" }}{{ range 10 }}{{ $f = print $f $f }}{{ end }}{{ printf $f \"a\" }}", "is longer than"),
        ("{{ $x := args 1 }}{{ range 100000 }}{{ $x = args $x $x }}{{ end }}", "inside each other"),
        ("{{ $x := args 1 }}{{ range 40 }}{{ $x = args $x $x }}{{ end }}{{ $x }}", "is longer than"),
        ("{{ range 1000 }}{{ printf \"%9999d\" 1 }}{{ end }}", "is longer than"),
        ("{{ range 100000 }}{{ $x := query \"up\" }}{{ end }}", "steps"),
        ("{{ reReplaceAll \"a\" (printf \"%09999d\" 1) (printf \"%09999d\" 1 | reReplaceAll \"0\" \"a\") }}", "is longer than"),
    ];
    for (text, why) in cases {
        let error = expand_rule(text).unwrap_err();
        assert!(error.contains(why), "{text}: {error}");
    }
}

#[test]
fn methods_announce_what_they_allocate() {
    let announced = Cell::new(0);
    let checkpoint = |bytes: usize| {
        announced.set(announced.get().max(bytes));
        Ok(())
    };
    let context = Context { checkpoint: Some(&checkpoint), ..Context::new(0, "") };
    for (call, piece) in [("(toTime 0).Format .", "3"), ("(toTime 0).Format .", "2006"), ("(toTime 0).AppendFormat `` .", "1")] {
        let (templates, data) = (Templates::new(FunctionTable::rules()), Value::from(piece.repeat(1 << 20)));
        let peak = peak_of(|| templates.expand("test", &format!("{{{{ $x := {call} }}}}"), &data, &context));
        assert!(peak <= announced.take(), "{call} of {piece}: {peak} bytes");
    }
}

#[test]
fn the_values_of_a_notification_take_limited_memory() {
    model::heap::measure_with(allocator::used);
    let (templates, chain) = (Templates::new(FunctionTable::notifications()), format!("(1{}) ", "|dict ``".repeat(47)));
    let text = format!("{{{{ $l := list }}}}{{{{ range 900 }}}}{{{{ $l = append $l (list {}) }}}}{{{{ end }}}}", chain.repeat(20));
    for (budget, mib) in [(SharedBudget::for_large_message(usize::MAX), 32), (SharedBudget::for_smaller_message(8 << 20), 8)] {
        let expand = || templates.expand_within(&budget, "test", &text, &Value::default(), &Context::new(0, ""));
        let peak = peak_of(|| assert!(expand().is_err()));
        assert!(peak < (mib + 2) << 20, "{} MiB", peak >> 20);
    }
}

#[test]
fn arguments_are_charged() {
    let error = expand_rule(&format!("{{{{ range 2000 }}}}{{{{ $x := args {} }}}}{{{{ end }}}}", "1 ".repeat(2000))).unwrap_err();
    assert!(error.contains("steps"), "{error}");
}

#[test]
fn what_is_read_is_charged_though_little_is_written() {
    let megabyte = "{{ $x := printf `%8192s` `` }}{{ range 7 }}{{ $x = print $x $x }}{{ end }}";
    let cases = [
        "{{ range 200 }}{{ eq $x $x }}{{ end }}".to_owned(),
        format!("{{{{ printf `%.0s` (args {}) }}}}", "$x ".repeat(200)),
        format!("{{{{ range 2 }}}}{{{{ printf `{}` $x }}}}{{{{ end }}}}", "%.0[1]s".repeat(100)),
        "{{ range 20 }}{{ match `[ab]{1000}` $x }}{{ end }}".to_owned(),
        format!("{{{{ ${0} := 1 }}}}{{{{ range 50000 }}}}{{{{ ${0} }}}}{{{{ end }}}}", "v".repeat(10_000)),
    ];
    for text in cases {
        assert!(expand_rule(&format!("{megabyte}{text}")).is_err_and(|error| error.contains("steps")), "{text:.60}");
    }
}

#[test]
fn slow_work_is_charged_more_than_copying() {
    let run = |action: &str, rounds: usize| {
        let variables = "{{ $x := `TEXT` }}{{ $t := toTime 0 }}".replace("TEXT", &"a".repeat(40_000));
        expand_rule(&format!("{variables}{{{{ range {rounds} }}}}{{{{ $y := {action} }}}}{{{{ end }}}}"))
    };
    let cases = [
        ("$t.Format $x", 300),
        ("title $x", 300),
        ("urlquery (args $x)", 300),
        ("printf $x", 300),
        ("printf `%.9999g` 1e-300", 10_000),
        ("printf `%.0s%.0s%.0s%.0s` $t $t $t $t", 70_000),
        ("match `a[ab]{40}[cd]` $x", 100),
        ("reReplaceAll `a*b|a` `` $x", 1),
        ("reReplaceAll `[ab]*a[ab]{20}c|a` `` $x", 1),
        ("reReplaceAll `a` `` $x", 60),
        ("match `[bc]{1000}` $x", 10),
        ("reReplaceAll `a(?:b[a-z]{100})?` `` $x", 1),
    ];
    for (action, rounds) in cases {
        assert!(run(action, rounds).is_err_and(|error| error.contains("steps")), "{action}");
    }
    for action in ["printf `%s.` $x", "reReplaceAll `a` `b` $x", r"reReplaceAll `([^:]+):\d+` `$1` $x", "title $x"] {
        assert_eq!(run(action, 10).as_deref(), Ok(""), "{action}");
    }
}

#[test]
fn usual_replacements_in_long_texts_are_affordable() {
    let text = "host 10.20.30.40:9100 is down since a while. ".repeat(1000);
    for pattern in [r"(\d+\.\d+\.\d+\.\d+)", r"\s+", "^(.{0,1000}).*", r"(\d+\.){3}\d+(:\d+)?"] {
        assert_eq!(expand_rule(&format!("{{{{ $y := reReplaceAll `{pattern}` `$1` `{text}` }}}}")).as_deref(), Ok(""), "{pattern}");
    }
}

#[test]
fn what_html_escaping_reads_is_charged() {
    let templates = Templates::new(FunctionTable::notifications());
    let context = Context { escaping: Escaping::Html, ..Context::new(0, "") };
    for text in ["{{ range 2000 }}<!-- LONG -->{{ end }}", "<a href='LONG{{ range 2000 }}{{ 1 }}{{ end }}'>"] {
        let expanded = templates.expand("test", &text.replace("LONG", &"a".repeat(100_000)), &Value::Nothing, &context);
        assert!(expanded.is_err_and(|error| error.to_string().contains("steps")), "{text}");
    }
}

#[test]
fn calls_patterns_and_variables_are_bounded() {
    let call = |level| format!("{{{{ template \"{level}\" }}}}");
    let doubling = (0..22).map(|level| format!("{{{{ define \"{level}\" }}}}{}{{{{ end }}}}", call(level + 1).repeat(2)));
    let cases = [
        (doubling.collect::<String>() + "{{ define \"22\" }}{{ end }}" + &call(0), "steps"),
        (r"{{ range 30 }}{{ match (print `\pL{50}` .) `` }}{{ end }}".to_owned(), "steps"),
        (format!("{{{{ reReplaceAll `a` `{}` `{}` }}}}", "$9".repeat(4000), "a".repeat(5000)), "steps"),
        (format!("{{{{ range 30 }}}}{{{{ match (print `{}` .) `` }}}}{{{{ end }}}}", "(a?)".repeat(200)), "steps"),
        ("{{ $a := 1 }}".repeat(600), "variables"),
    ];
    for (text, why) in cases {
        assert!(expand_rule(&text).is_err_and(|error| error.contains(why)), "{text:.60}");
    }
}

#[test]
fn deep_nesting_fits_the_stack() {
    let parentheses = |depth| format!("{{{{ {}1{} }}}}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!(expand_rule(&parentheses(49)).unwrap(), "1");
    assert!(expand_rule(&parentheses(100_000)).is_err());
    // Each template opens forty blocks and calls itself.
    let blocks = format!("{}{{{{ template \"t\" }}}}{}", "{{ if 1 }}".repeat(40), "{{ end }}".repeat(40));
    let error = expand_rule(&format!("{{{{ define \"t\" }}}}{blocks}{{{{ end }}}}{{{{ template \"t\" }}}}")).unwrap_err();
    assert!(error.contains("blocks inside each other"), "{error}");
}

/// Pieces that templates are made of, thrown together.
fn pieces() -> impl Strategy<Value = String> {
    let words = [
        "{{",
        "}}",
        "{{-",
        "-}}",
        " ",
        "if",
        "else",
        "end",
        "range",
        "with",
        "define",
        "template",
        "block",
        "\"x\"",
        "$x",
        ":=",
        "=",
        ",",
        "|",
        "(",
        ")",
        ".",
        ".Labels",
        "$labels.job",
        "$value",
        "1",
        "2.5",
        "'",
        "`",
        "/*",
        "*/",
        "printf",
        "\"%d%s\"",
        "index",
        "slice",
        "len",
        "query",
        "\"up\"",
        "first",
        "humanize",
        "and",
        "eq",
        "break",
        "nil",
        "é",
        "\n",
    ];
    prop::collection::vec(prop::sample::select(words.to_vec()), 0..30).prop_map(|words| words.concat())
}

proptest! {
    #[test]
    fn no_text_panics(text in pieces()) {
        let _ = expand_rule(&text);
    }

    #[test]
    fn no_action_panics(words in prop::collection::vec(prop::sample::select(vec!["$labels", "$value", "1", "0", "\"a\"", "slice", "index", "len", "printf", "\"%*d\"", "print", "|", "(", ")", "eq", "lt", "query", "\"up\"", "first", "value", "nil", "humanize", "-1", "toTime", "args"]), 1..8)) {
        let _ = expand_rule(&format!("{{{{ {} }}}}", words.join(" ")));
    }
}
