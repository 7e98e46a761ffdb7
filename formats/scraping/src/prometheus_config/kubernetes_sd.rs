//! `kubernetes_sd_configs`: objects of a Kubernetes cluster.

use std::collections::HashSet;

use yaml::http_config::HttpConfig;
use yaml::section::{Check, Fields};
use yaml::setting::{Context, FilePath, Setting};
use yaml::web_url::WebUrl;
use yaml::{YamlError, section, words};

words! {
    /// Which objects become targets.
    #[derive(PartialOrd, Ord)]
    pub enum KubernetesRole {
        #[default]
        Pod = "pod",
        Node = "node",
        Service = "service",
        Endpoints = "endpoints",
        EndpointSlice = "endpointslice",
        Ingress = "ingress",
    }
}

section! {
    /// How the cluster is reached, and what is looked for.
    pub struct KubernetesSd {
        /// Empty: in-cluster configuration, with the pod's token and CA certificate.
        api_server: WebUrl = WebUrl::default(),
        role: Option<KubernetesRole> = None,
        kubeconfig_file: FilePath = FilePath::default(),
        namespaces: Namespaces = Namespaces::default(),
        selectors: Vec<Selector> = Vec::new(),
        attach_metadata: AttachMetadata = AttachMetadata::default(),
    }
    inline { http_config: HttpConfig = HttpConfig::default() }
}

impl KubernetesSd {
    /// Equal for sections that name their API server in the same way. It may contain a password.
    pub fn cluster(&self) -> String {
        format!("{}{}", self.api_server.0, self.kubeconfig_file.0.display())
    }
}

section! {
    /// The namespaces to watch; all if none is given.
    pub struct Namespaces {
        own_namespace: bool = false,
        names: Vec<String> = Vec::new(),
    }
}

section! {
    /// A filter that the API server applies.
    pub struct Selector {
        role: Option<KubernetesRole> = None,
        label: String = String::new(),
        field: String = String::new(),
    }
}

section! {
    /// Labels of other objects that are added.
    pub struct AttachMetadata {
        node: bool = false,
        namespace: bool = false,
        deployment: bool = false,
        job: bool = false,
        cronjob: bool = false,
    }
}

impl Check for Namespaces {}
impl Check for AttachMetadata {}

impl Check for Selector {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.role.is_none() {
            return Err(fields.error("role", "a selector needs a role"));
        }
        let is_condition = |term: &str| term.split_once('=').is_some_and(|(name, _)| !name.trim_end_matches(['!', '=']).trim().is_empty());
        let wrong = self.field.split(',').map(str::trim).find(|term| !term.is_empty() && !is_condition(term));
        match wrong {
            Some(term) => Err(fields.error("field", format!("expected conditions such as status.phase=Running, found {term:?}"))),
            None => Ok(()),
        }
    }
}

/// Roles whose objects take part in the discovery of a role, so that they can be selected.
fn selectable(role: KubernetesRole) -> &'static [KubernetesRole] {
    use KubernetesRole::*;
    match role {
        // Pods on other nodes are left out.
        Pod => &[Pod, Node],
        Node => &[Node],
        Service => &[Service],
        Ingress => &[Ingress],
        Endpoints => &[Pod, Service, Endpoints],
        EndpointSlice => &[Pod, Service, EndpointSlice],
    }
}

impl Check for KubernetesSd {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        let Some(role) = self.role else {
            return Err(fields.error("role", "kubernetes_sd_configs needs a role: pod, endpointslice, endpoints, service, node or ingress"));
        };
        let (has_server, has_kubeconfig) = (!self.api_server.is_zero(), !self.kubeconfig_file.is_zero());
        if has_server && has_kubeconfig {
            return Err(fields.error("kubeconfig_file", "kubeconfig_file names the server itself; delete api_server or it"));
        }
        if !has_server && self.http_config != HttpConfig::default() {
            let message = "HTTP settings are for an api_server, which is missing; without one the pod's own credentials count";
            return Err(fields.error("api_server", message));
        }
        if self.namespaces.own_namespace && (has_server || has_kubeconfig) {
            let message = "own_namespace is that of the pod this runs in; with api_server or kubeconfig_file write names instead";
            return Err(fields.error("namespaces", message));
        }
        let mut seen = HashSet::new();
        for selector in self.selectors.iter().filter_map(|selector| selector.role) {
            if !selectable(role).contains(&selector) {
                let allowed: Vec<&str> = selectable(role).iter().map(|role| role.as_str()).collect();
                let message = format!("the role {} selects by {} only, not by {}", role.as_str(), allowed.join(", "), selector.as_str());
                return Err(fields.error("selectors", message));
            }
            if !seen.insert(selector) {
                return Err(fields.error("selectors", format!("there are two selectors for {}; join them with a comma", selector.as_str())));
            }
        }
        Ok(())
    }
}
