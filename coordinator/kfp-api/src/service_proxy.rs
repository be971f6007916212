//! `kfp.Client()` without a host reads the kubeconfig, and calls this API through the service proxy
//! of Kubernetes.

use http::Uri;

use super::routes::is_api_path;

/// Returns the target in this API that a URI of the service proxy stands for.
pub fn proxied_target(uri: &Uri) -> Option<Uri> {
    let rest = uri.path_and_query()?.as_str().strip_prefix("/api/v1/namespaces/")?;
    // This is the namespace in which Kubeflow would be installed, not that of the request.
    let (_, rest) = rest.split_once('/')?;
    let rest = rest.strip_prefix("services/ml-pipeline:http/proxy/")?;
    let target: Uri = format!("/{}", rest.trim_start_matches('/')).parse().ok()?;
    is_api_path(target.path()).then_some(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pipelines_api_is_reached_through_the_proxy() {
        let target = |rest: &str| {
            let uri = format!("/api/v1/namespaces/kubeflow/services/{rest}").parse().unwrap();
            proxied_target(&uri).map(|target| target.to_string())
        };

        let runs = target("ml-pipeline:http/proxy//apis/v2beta1/runs?page_size=1");
        assert_eq!(runs.as_deref(), Some("/apis/v2beta1/runs?page_size=1"));
        assert_eq!(target("ml-pipeline:http/proxy/api/v1/secrets"), None);
        assert_eq!(target("other:http/proxy/apis/v2beta1/runs"), None);
    }
}
