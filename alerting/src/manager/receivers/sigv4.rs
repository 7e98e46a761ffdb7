//! Signs requests to AWS with "Signature Version 4" of the AWS General Reference.

use jiff::Timestamp;
use model::hex;

use crate::manager::config::url::Url;
use crate::manager::hash::{hmac_sha256, sha256};

use super::exchange::Request;

/// AWS credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
    /// For temporary credentials, such as those of an assumed role.
    pub session_token: Option<String>,
}

/// Signs a request for a service in a region. Its query parameters must be sorted by name and escaped.
pub fn sign(request: Request, service: &str, region: &str, credentials: &Credentials, now_ms: i64) -> Request {
    let url = Url::new(&request.url).unwrap_or_default();
    let time = Timestamp::from_millisecond(now_ms).unwrap_or_default().strftime("%Y%m%dT%H%M%SZ").to_string();
    let mut request = request.with_header("X-Amz-Date", &time);
    if let Some(token) = &credentials.session_token {
        request = request.with_header("X-Amz-Security-Token", token);
    }
    // Only these are signed: proxies may change the others.
    let mut headers: Vec<(String, String)> = vec![("host".to_owned(), url.host().to_owned())];
    let signed = request.headers.iter().map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()));
    headers.extend(signed.filter(|(name, _)| name == "content-type" || name.starts_with("x-amz-")));
    headers.sort();
    let names = headers.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(";");
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let path = if url.path().is_empty() { "/" } else { url.path() };
    let query = request.url.split_once('?').map_or("", |(_, query)| query);
    let canonical = format!("{}\n{path}\n{query}\n{lines}\n{names}\n{}", request.method, hex::encode(&sha256(&request.body)));

    let day = &time[..8];
    let scope = format!("{day}/{region}/{service}/aws4_request");
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex::encode(&sha256(canonical.as_bytes())));
    let first = format!("AWS4{}", credentials.secret_key).into_bytes();
    let key = [day, region, service, "aws4_request"].iter().fold(first, |key, part| hmac_sha256(&key, part.as_bytes()));
    let signature = hex::encode(&hmac_sha256(&key, text.as_bytes()));
    let credential = format!("{}/{scope}", credentials.access_key);
    request.with_header("Authorization", format!("AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example `post-x-www-form-urlencoded` of Amazon's test suite for Signature Version 4.
    #[test]
    fn signatures_are_those_of_amazons_examples() {
        let credentials = Credentials {
            access_key: "AKIDEXAMPLE".to_owned(),
            secret_key: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".to_owned(),
            session_token: None,
        };
        let now_ms = "2015-08-30T12:36:00Z".parse::<Timestamp>().unwrap().as_millisecond();
        let request = Request { body: b"Param1=value1".to_vec(), ..Request::new("POST", "https://example.amazonaws.com/") };
        let request = request.with_header("Content-Type", "application/x-www-form-urlencoded");
        let signed = sign(request, "service", "us-east-1", &credentials, now_ms);
        let expected = "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
                        SignedHeaders=content-type;host;x-amz-date, \
                        Signature=ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a";
        assert_eq!(signed.header("Authorization"), Some(expected));
        // The example `get-vanilla`.
        let signed = sign(Request::new("GET", "https://example.amazonaws.com/"), "service", "us-east-1", &credentials, now_ms);
        assert!(signed.header("Authorization").unwrap().ends_with("=5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31"));
    }
}
