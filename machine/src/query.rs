//! Calls in AWS's query protocol: a form, signed and posted.

use std::time::Duration;

use millgrid_aws::{NotProven, caller::CONTENT_TYPE};

/// Sends a call once. A refusal is an answer like any other.
pub async fn send<E>(
    service: &millgrid_aws::Service,
    form: Form,
    patience: Duration,
) -> Result<millgrid_http::Answer, E>
where
    E: From<NotProven> + From<millgrid_http::Failure>,
{
    let signed = service.sign(&[("content-type", CONTENT_TYPE)], form.finish()).await?;
    let headers: Vec<(&str, &str)> = signed.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
    Ok(millgrid_http::Service::at(&signed.url)?
        .send(&signed.url, &headers, signed.body.clone().into(), patience)
        .await?)
}

/// The fields of a call.
pub struct Form {
    /// The name of the action.
    pub call: &'static str,
    fields: form_urlencoded::Serializer<'static, String>,
}

impl Form {
    /// A call of this version of an API, without fields yet.
    pub fn new(version: &str, call: &'static str) -> Self {
        let mut fields = form_urlencoded::Serializer::new(String::new());
        fields.append_pair("Action", call).append_pair("Version", version);
        Self { call, fields }
    }

    /// Adds a field.
    pub fn add(&mut self, key: &str, value: impl ToString) -> &mut Self {
        self.fields.append_pair(key, &value.to_string());
        self
    }

    /// Adds one of EC2's filters, which are numbered from 1.
    pub fn filter(&mut self, number: usize, name: &str, values: &[&str]) -> &mut Self {
        self.add(&format!("Filter.{number}.Name"), name);
        for (index, value) in (1..).zip(values) {
            self.add(&format!("Filter.{number}.Value.{index}"), value);
        }
        self
    }

    fn finish(mut self) -> String {
        self.fields.finish()
    }
}
