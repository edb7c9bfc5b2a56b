//! AWS Systems Manager Parameter Store, read with the program's own credentials.

use std::collections::BTreeMap;

use aws_sdk_ssm::Client;
use tokio::sync::OnceCell;

use crate::{Access, CallError};

/// A client that connects on first use.
pub struct ParameterStore {
    access: Access,
    client: OnceCell<Client>,
}

impl ParameterStore {
    /// Makes no call yet.
    pub fn new(access: Access) -> Self {
        Self {
            access,
            client: OnceCell::new(),
        }
    }

    /// A parameter's decrypted value; `None` if the service answers without one.
    pub async fn get(&self, name: &str) -> Result<Option<String>, CallError> {
        let request = self.client().await.get_parameter();
        let answer = request.name(name).with_decryption(true).send().await?;

        Ok(answer.parameter.and_then(|parameter| parameter.value))
    }

    /// The values of the parameters directly below `path`, by the last part of their names.
    /// Fails if there are more than `max`.
    pub async fn list(
        &self,
        path: &str,
        max: usize,
    ) -> Result<BTreeMap<String, String>, CallError> {
        let request = self.client().await.get_parameters_by_path();
        let mut pages = request.path(path).into_paginator().send();

        let mut values = BTreeMap::new();
        while let Some(page) = pages.next().await {
            for parameter in page?.parameters() {
                let full_name = parameter.name().unwrap_or_default();
                let name = full_name.rsplit('/').next().unwrap_or_default();
                let value = parameter.value().unwrap_or_default();
                values.insert(name.to_owned(), value.to_owned());
            }

            if values.len() > max {
                let problem = format!("it has more than {max} parameters");
                return Err(CallError::permanent(problem));
            }
        }

        Ok(values)
    }

    async fn client(&self) -> &Client {
        let connect = || async { Client::new(&crate::load(self.access.clone()).await) };
        self.client.get_or_init(connect).await
    }
}
