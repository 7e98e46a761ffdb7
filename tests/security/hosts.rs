//! Without accounts, a browser is served only under the node's own names. Programs may use any.

use tern_jepsen::client::http_builder;
use tern_jepsen::cluster::Cluster;

use crate::support::*;

#[tokio::test]
async fn browsers_are_served_under_known_names_only() -> TestResult {
    let flags = ["--web-hosts", "Tern.Example, tern", "--web-external-url", "https://metrics.example/tern"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let status = async |method: &str, path: &str, host: &str, more: &[(&str, &str)]| {
        let request = http_builder().build()?.request(method.parse()?, format!("http://{}{path}", cluster.node(1)?.http.address()));
        let request = more.iter().fold(request.header("host", host), |request, (name, value)| request.header(*name, *value));
        anyhow::Ok(request.body("1").send().await?.status().as_u16())
    };
    let browser = [("user-agent", "Mozilla/5.0")];
    for (host, expected) in [
        ("localhost:9201", 200),
        ("127.0.0.7", 200),
        ("[::1]:9201", 200),
        ("tern.example:9200", 200),
        ("metrics.example", 200),
        ("other.example:9201", 403),
        ("localhost.other.example", 403),
    ] {
        let origin = format!("http://{host}");
        assert_eq!(status("PUT", "/api/v1/saved/query/a", host, &[("origin", &origin)]).await?, expected, "{host}");
        assert_eq!(status("POST", "/api/v1/labels", host, &[("origin", "null")]).await?, expected, "{host}");
        assert_eq!(status("GET", "/metrics", host, &browser).await?, expected, "{host}");
        assert_eq!(status("GET", "/api/v1/admin/cluster/members", host, &[]).await?, expected, "{host}");
        assert_eq!(status("GET", "/-/healthy", host, &browser).await?, 200, "{host}");
    }
    // A program, PowerShell, and Grafana's proxy.
    for headers in [&[][..], &browser, &[("user-agent", "Grafana/13.2.3"), ("sec-fetch-site", "same-origin")]] {
        assert_eq!(status("PUT", "/api/v1/saved/query/a", "other.example", headers).await?, 200, "{headers:?}");
    }
    cluster.finish()?;
    Ok(())
}
