//! The data and functions of notifications.

use alerting::template::{Context, Escaping, FunctionTable, RouteLabels, Templates};

use crate::{EXTERNAL_URL, NOW_MS, check, notification};

fn expand(text: &str) -> Result<String, String> {
    let context = Context { route_labels: RouteLabels::Templates, ..Context::new(NOW_MS, EXTERNAL_URL) };
    let templates = Templates::new(FunctionTable::notifications());
    templates.expand("test", text, &notification(), &context).map_err(|error| error.to_string())
}

#[test]
fn alerts_and_label_sets_have_methods() {
    check(
        expand,
        &[
            (
                "{{ len .Alerts.Firing }} {{ len .Alerts.Resolved }} {{ range .Alerts }}{{ .Status }}:{{ .Labels.severity }} {{ end }}",
                "1 1 firing:page resolved:ticket ",
            ),
            (
                "{{ range .CommonLabels.SortedPairs }}{{ .Name }}={{ .Value }} {{ end }}{{ .CommonLabels }}",
                "alertname=Slow job=api alertname=Slow, job=api",
            ),
            ("{{ (index .Alerts 0).Labels.Names | join \"+\" }} {{ .CommonLabels.Values.Join \"/\" }}", "alertname+job+severity Slow/api"),
            ("{{ with (index .Alerts 0).Labels.Remove (stringSlice \"job\" \"severity\") }}{{ .Names }}{{ end }}", "[alertname]"),
            ("{{ with .CommonLabels.missing }}x{{ end }}{{ .CommonLabels.job }}", "api"),
        ],
    );
}

#[test]
fn times_have_zones_and_layouts() {
    check(
        expand,
        &[
            (
                "{{ with index .Alerts 0 }}{{ .StartsAt.Format \"15:04 MST\" }} {{ (.StartsAt.Add 28800e9).Format \"15:04\" }} {{ .StartsAt.Unix }}{{ end }}",
                "12:36 UTC 20:36 1643114203",
            ),
            ("{{ (index .Alerts 0).StartsAt | tz \"Europe/Paris\" | date \"15:04:05 MST\" }} {{ now.Year }}", "13:36:43 CET 2022"),
            (
                "{{ since (toDate \"2006-01-02\" \"2022-01-25\") }} {{ since (index .Alerts 0).StartsAt | humanizeDuration }}",
                "12h36m43.5s 0s",
            ),
            ("{{ toDate \"2006\" \"x\" }} {{ (index .Alerts 0).EndsAt.IsZero }}", "0001-01-01 00:00:00 +0000 UTC true"),
        ],
    );
    assert!(expand("{{ now | tz \"Nowhere/City\" }}").unwrap_err().contains("unknown time zone Nowhere/City"));
    assert!(expand("{{ mustToDate \"2006\" \"x\" }}").is_err());
}

/// The texts are those that Alertmanager 0.33.1 sent for the same templates.
#[test]
fn times_have_the_methods_of_go() {
    check(
        |text| expand(&format!("{{{{ $t := (index .Alerts 0).StartsAt }}}}{text}")),
        &[
            ("{{ eq $t.Month 1 }} {{ lt $t.Weekday 2 }} {{ $t.Month }} {{ $t.Weekday.String }}", "true false January Tuesday"),
            (
                r#"{{ printf "%02d %.3s %v %q" $t.Month $t.Month $t.Weekday $t.Month }} {{ toJson $t.Weekday }}"#,
                r#"01 Jan Tuesday "January" 2"#,
            ),
            ("{{ if ($t.AddDate 0 0 -2).Weekday }}no{{ end }}{{ index (list 0 1 2 3) $t.Weekday }}", "2"),
            (
                r#"{{ (($t.AddDate 0 0 6).AddDate 0 1 0).Format "Jan 2" }} {{ ($t.AddDate 1 -14 40).Format "2006-01-02" }}"#,
                "Mar 3 2022-01-04",
            ),
            (
                r#"{{ $p := tz "Europe/Paris" $t }}{{ $p.AddDate 0 6 0 }} {{ ($p.AddDate 0 6 0).IsDST }}"#,
                "2022-07-25 13:36:43.5 +0200 CEST true",
            ),
            (r#"{{ $p := tz "Europe/Paris" ($t.Add -39600e9) }}{{ ($p.AddDate 0 2 2).Format "15:04 MST" }}"#, "03:36 CEST"),
            (r#"{{ $p := tz "Europe/Paris" ($t.Add -39600e9) }}{{ ($p.AddDate 0 9 5).Format "15:04 MST" }}"#, "02:36 CET"),
            (
                r#"{{ $p := tz "Asia/Tokyo" $t }}{{ ($t.In $p.Location).Hour }} {{ $p.Location }} {{ $t.UTC.Location }}"#,
                "21 Asia/Tokyo UTC",
            ),
            ("{{ $t.Truncate 3600e9 }} {{ ($t.Round 3600e9).Hour }} {{ ($t.Round 1e9).Second }}", "2022-01-25 12:00:00 +0000 UTC 13 44"),
            (r#"{{ printf "%s" $t.MarshalText }} {{ (tz "Local" $t).Equal $t }}"#, "2022-01-25T12:36:43.5Z true"),
        ],
    );
    assert!(expand("{{ now.AddDate 9000000000000000000 0 0 }}").unwrap_err().contains("AddDate"));
}

/// Each differed from Alertmanager 0.33.1 when both were given the same templates.
#[test]
fn rarer_methods_and_forms_are_those_of_go() {
    check(
        expand,
        &[
            ("{{ .CommonLabels.String }}; {{ .CommonLabels.SortedPairs.String }}", "alertname=Slow, job=api; alertname=Slow, job=api"),
            ("{{ (index .Alerts 0).StartsAt.GoString }}", "time.Date(2022, time.January, 25, 12, 36, 43, 500000000, time.UTC)"),
            (r#"{{ printf "%s" ((index .Alerts 0).StartsAt.AppendFormat nil "2006") }}"#, "2022"),
            (r#"{{ printf "%[2]s %[1]s" "a" "b" }} {{ printf "%.1[1]f %v" 0.5 "b" }}"#, "b a 0.5 b"),
            (r#"{{ title "5xx k8s" }} {{ toUpper "straße" }} {{ toLower "İΣ" }}"#, "5Xx K8s STRAßE iσ"),
            ("{{ slice .Alerts 0 1 1 | len }}", "1"),
        ],
    );
}

#[test]
fn data_are_built_and_written() {
    check(
        expand,
        &[
            ("{{ dict \"b\" 1 \"a\" (list 1 \"x\" nil) | toJson }}", "{\"a\":[1,\"x\",null],\"b\":1}"),
            ("{{ $l := list }}{{ range .Alerts }}{{ $l = append $l .Status }}{{ end }}{{ $l }}", "[firing resolved]"),
            (
                "{{ .CommonLabels | toJson }} {{ base64encode \"flush>>\" }} {{ base64decode \"dGVzdA==\" }}",
                "{\"alertname\":\"Slow\",\"job\":\"api\"} Zmx1c2g-Pg== test",
            ),
            ("{{ title \"hELLO\" }} {{ trimSpace \" a \" }} {{ urlUnescape \"a%20b+c\" }}", "Hello a a b c"),
            ("{{ routeLabels \"both\" }}{{ routeLabels \"none\" }}", "firing!"),
        ],
    );
    for (text, why) in [
        ("{{ dict 1 2 }}", "keys must be strings"),
        ("{{ routeLabels \"me\" }}", "in a circle"),
        ("{{ routeLabels \"long\" }}", "too long to be used by another one"),
        ("{{ urlUnescape \"%zz\" }}", "invalid URL escape"),
    ] {
        let error = expand(text).unwrap_err();
        assert!(error.contains(why) && error.len() < 3000, "{text}: {error}");
    }
}

#[test]
fn files_share_names_and_the_last_definition_wins() {
    let mut templates = Templates::new(FunctionTable::notifications());
    templates
        .add("default", "{{ define \"title\" }}old{{ end }}{{ define \"text\" }}{{ template \"title\" . }}: {{ .Status }}{{ end }}")
        .unwrap();
    templates.add("mine.tmpl", "{{ define \"title\" }}new{{ end }}\n").unwrap();
    let context = Context::new(NOW_MS, EXTERNAL_URL);
    assert_eq!(templates.expand("x", "{{ template \"text\" . }}", &notification(), &context).unwrap(), "new: firing");
    let local = "{{ define \"title\" }}here{{ end }}{{ template \"text\" . }}";
    assert_eq!(templates.expand("x", local, &notification(), &context).unwrap(), "here: firing");
    let error = templates.add("broken.tmpl", "a\n{{ define \"x\" }}{{ foo }}{{ end }}").unwrap_err();
    assert_eq!(error.to_string(), "broken.tmpl:2:20: function \"foo\" not defined");
}

#[test]
fn pages_escape_by_context_across_templates() {
    let templates = Templates::new(FunctionTable::notifications());
    let context = Context { escaping: Escaping::Html, ..Context::new(NOW_MS, EXTERNAL_URL) };
    let text = "{{ define \"link\" }}<a href=\"{{ .GeneratorURL }}\">{{ .Annotations.summary }}</a>{{ end }}\
                {{ template \"link\" (index .Alerts 0) }}<!-- {{ .Status }} -->{{ \"<b>\" | safeHtml }}";
    let expected = "<a href=\"http://p/graph?g0.expr=up&amp;g0.tab=1\">5 &lt; 6</a><b>";
    assert_eq!(templates.expand("x", text, &notification(), &context).unwrap(), expected);
}
