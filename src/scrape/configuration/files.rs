//! Reads this node's Prometheus configuration for [`crate::coordination::publish`].

use raft::meta::kv::{Kv, KvChange};

use super::document::Document;
use crate::config::ScrapeSettings;
use crate::coordination::publish::ConfigFiles;

/// The key of the active [`Document`].
pub const CONFIG: &str = "tern/scrape/config";

pub struct ScrapeFiles {
    document: Document,
    problems: Vec<String>,
}

impl ScrapeFiles {
    pub fn read(settings: &ScrapeSettings) -> Result<ScrapeFiles, String> {
        let document = Document::read(settings.prometheus_config.as_deref(), &settings.targets)?;
        let problems = document.configuration()?.left_out.iter().map(ToString::to_string).collect();
        Ok(ScrapeFiles { document, problems })
    }
}

impl ConfigFiles for ScrapeFiles {
    fn content(&self) -> Result<Vec<u8>, String> {
        if self.document.is_empty() { Ok(Vec::new()) } else { self.document.encode() }
    }

    fn changes(&self, kv: &Kv) -> Result<Vec<KvChange>, String> {
        let before = kv.get(CONFIG).and_then(|entry| Document::decode(&entry.value).ok()).unwrap_or_default();
        if let Some(pattern) = self.document.lost_pattern(&before) {
            let problem = format!("no file matches {} any more, so the configuration before stays in force", pattern.display());
            return Err(format!("{problem}; remove the pattern, or leave a file with `scrape_configs: []`"));
        }
        Ok(vec![KvChange::Put { key: CONFIG.to_owned(), value: self.document.following(before)?.encode()? }])
    }

    fn problems(&self) -> &[String] {
        &self.problems
    }
}
