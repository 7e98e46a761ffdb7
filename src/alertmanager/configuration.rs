//! Reads Alertmanager's configuration file into a document that all nodes share, and parses that document.

use std::path::{Path, PathBuf};

use alerting::manager::config::{Config, WITHOUT_FILE};
use alerting::manager::default_templates;
use alerting::template::Templates;
use raft::meta::kv::{Kv, KvChange};
use serde::{Deserialize, Serialize};

use super::keys::CONFIG;
use super::secret_files::SecretFiles;
use crate::coordination::publish::ConfigFiles;
use crate::coordination::store;

/// The store's limit for a value. It applies after JSON escaping.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// A stored configuration. It holds the file contents, because the nodes' files may differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    /// The name of the file, for errors.
    pub file: String,
    /// The base of relative paths. `None`: the configuration came over HTTP and may not name files.
    pub folder: Option<PathBuf>,
    pub text: String,
    /// The names and contents of the template files, in order.
    pub templates: Vec<(String, String)>,
}

/// A parsed [`Document`].
pub struct Configuration {
    pub config: Config,
    pub templates: Templates,
    pub files: SecretFiles,
    /// One line for each unknown field.
    pub left_out: Vec<String>,
}

/// What a node publishes: its configuration file, if it has one.
#[derive(Default)]
pub struct OwnFile {
    document: Option<Document>,
    left_out: Vec<String>,
}

impl OwnFile {
    pub fn read(path: &Path) -> Result<OwnFile, String> {
        let document = Document::read(path)?;
        Ok(OwnFile { left_out: document.parse()?.left_out, document: Some(document) })
    }
}

impl Document {
    /// Reads Alertmanager's file and the templates that it names. Errors say file, line, and what to change.
    pub fn read(path: &Path) -> Result<Document, String> {
        let file = path.display().to_string();
        let text = std::fs::read(path).and_then(yaml::decode).map_err(|error| format!("read {file}: {error}"))?;
        let config = Config::parse_usable(&file, &text).map_err(|error| error.to_string())?;
        let path = std::path::absolute(path).map_err(|error| format!("{file}: {error}"))?;
        let folder = path.parent().unwrap_or(Path::new("/")).to_path_buf();
        let mut templates = Vec::new();
        for pattern in &config.templates {
            let pattern = folder.join(pattern);
            let found =
                glob::glob(&pattern.to_string_lossy()).map_err(|error| format!("{file}: templates: {}: {error}", pattern.display()))?;
            for path in found {
                let path = path.map_err(|error| format!("{file}: templates: {error}"))?;
                let text = std::fs::read_to_string(&path).map_err(|error| format!("read {}: {error}", path.display()))?;
                templates.push((path.display().to_string(), text));
            }
        }
        let document = Document { file, folder: Some(folder), text, templates };
        document.parse()?;
        Ok(document)
    }

    /// Whether this is `before` without its template files. Their directory may not be mounted yet, and notifications would fail without
    /// them.
    pub fn lacks_templates(&self, before: &Document) -> bool {
        self.text == before.text && self.templates.is_empty() && !before.templates.is_empty()
    }

    pub fn parse(&self) -> Result<Configuration, String> {
        let config = Config::parse_usable(&self.file, &self.text).map_err(|error| error.to_string())?;
        let files = self.templates.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        let templates = default_templates(files).map_err(|error| format!("templates: {error}"))?;
        let files = self.folder.clone().map_or(SecretFiles::Refused, SecretFiles::Below);
        let left_out = config.left_out.iter().map(|error| format!("{}:{error} (left out: this field)", self.file)).collect();
        Ok(Configuration { config, templates, files, left_out })
    }

    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let check = |bytes: usize| match bytes > DOCUMENT_BYTES_MAX {
            true => Err(format!("{}: the configuration and its templates have {bytes} bytes, {DOCUMENT_BYTES_MAX} at most", self.file)),
            false => Ok(()),
        };
        // Also before escaping, which multiplies the size.
        check(self.text.len() + self.templates.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>())?;
        let bytes = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        check(bytes.len()).map(|()| bytes)
    }

    pub fn decode(bytes: &[u8]) -> Result<Document, String> {
        serde_json::from_slice(bytes).map_err(|error| format!("the stored configuration: {error}"))
    }
}

impl ConfigFiles for OwnFile {
    fn content(&self) -> Result<Vec<u8>, String> {
        self.document.as_ref().map_or(Ok(Vec::new()), Document::encode)
    }

    fn changes(&self, kv: &Kv) -> Result<Vec<KvChange>, String> {
        if self
            .document
            .as_ref()
            .zip(store::json::<Document>(kv, CONFIG))
            .is_some_and(|(document, before)| document.lacks_templates(&before))
        {
            return Err("no file matches templates any more; put them back, or remove templates from the configuration".to_string());
        }
        Ok(vec![store::set(CONFIG.to_owned(), self.document.as_ref().map(Document::encode).transpose()?)])
    }

    fn problems(&self) -> &[String] {
        &self.left_out
    }
}

impl Configuration {
    /// The default configuration.
    pub fn without_file() -> Result<Configuration, String> {
        let text = WITHOUT_FILE.to_string();
        Document { file: "without a file".to_string(), folder: None, text, templates: Vec::new() }.parse()
    }
}

/// The hash for `alertmanager_config_hash`, small enough to be exact as a float.
pub fn hash(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes) >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "route: {receiver: a}\nreceivers: [{name: a, webhook_configs: [{url: 'http://a.test', url_file: ''}]}]\n";

    #[test]
    fn a_file_is_read_with_the_templates_beside_it() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("alertmanager.yml");
        std::fs::write(&path, format!("{CONFIG}templates: ['*.tmpl']\n")).expect("write");
        std::fs::write(folder.path().join("own.tmpl"), "{{ define \"own\" }}x{{ end }}").expect("write");
        let document = Document::read(&path).expect("valid");
        assert_eq!(document.templates.len(), 1);
        assert_eq!(Document::decode(&document.encode().expect("small")), Ok(document.clone()));
        assert_eq!(document.parse().expect("valid").files, SecretFiles::Below(folder.path().to_path_buf()));

        std::fs::remove_file(folder.path().join("own.tmpl")).expect("remove");
        let later = Document::read(&path).expect("valid without");
        assert!(later.lacks_templates(&document) && !document.lacks_templates(&later));

        std::fs::write(folder.path().join("own.tmpl"), "{{ define \"own\" }}").expect("write");
        assert!(Document::read(&path).is_err_and(|error| error.contains("own.tmpl")));
        std::fs::write(&path, "route: {receiver: b}\nreceivers: [{name: a}]\n").expect("write");
        assert!(Document::read(&path).is_err_and(|error| error.contains("alertmanager.yml:1:8: undefined receiver \"b\"")));
    }

    #[test]
    fn nobody_needs_a_file() {
        assert_eq!(Configuration::without_file().expect("valid").config.receivers.len(), 1);
    }
}
