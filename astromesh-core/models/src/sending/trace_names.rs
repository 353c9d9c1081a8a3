//! Names by which tools for traces know the services of models.
//! (<https://opentelemetry.io/docs/specs/semconv/registry/attributes/gen-ai/>)

use hyper::Uri;

/// Hosts, or the ends of their names.
const SERVICES: [(&str, &str); 14] = [
    ("amazonaws.com", "aws.bedrock"),
    ("api.anthropic.com", "anthropic"),
    ("api.cohere.ai", "cohere"),
    ("api.cohere.com", "cohere"),
    ("api.deepseek.com", "deepseek"),
    ("api.groq.com", "groq"),
    ("api.mistral.ai", "mistral_ai"),
    ("api.openai.com", "openai"),
    ("api.perplexity.ai", "perplexity"),
    ("api.x.ai", "x_ai"),
    ("generativelanguage.googleapis.com", "gcp.gemini"),
    ("ml.cloud.ibm.com", "ibm.watsonx.ai"),
    ("openai.azure.com", "azure.ai.openai"),
    ("services.ai.azure.com", "azure.ai.inference"),
];

/// The name of the service at `url`, if it has one.
pub(crate) fn service_at(url: &str) -> Option<&'static str> {
    let url: Uri = url.parse().ok()?;
    let host = url.host()?;
    let is_at = |place: &str| {
        let rest = host.strip_suffix(place);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    let mut services = SERVICES.iter();
    let service = services.find(|(place, _)| is_at(place));
    service.map(|(_, name)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_known_by_its_host() {
        for (url, name) in [
            ("https://api.openai.com/v1", Some("openai")),
            (
                "https://mine.openai.azure.com/openai/v1",
                Some("azure.ai.openai"),
            ),
            (
                "https://bedrock-runtime.eu-west-1.amazonaws.com/openai/v1",
                Some("aws.bedrock"),
            ),
            ("http://notapi.openai.com.example/v1", None),
            ("https://xapi.x.ai", None),
            ("http://10.0.0.1:8080/v1", None),
        ] {
            assert_eq!(service_at(url), name, "{url}");
        }
    }
}
