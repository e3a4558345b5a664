//! Adds a rejoin's learner as `attach` does, and prints the problems that its checks find.

use std::sync::Arc;

use async_trait::async_trait;
use etcd_syncer_attach::cli::for_rejoin;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::Config;

use crate::rejoin::Learner;

#[derive(Debug)]
struct ConfiguredLearner {
    config: Config,
    urls: Vec<String>,
}

/// `None` if the configured source needs no learner.
pub(super) fn configured(config: Config) -> Option<Arc<dyn Learner>> {
    let urls = config.source.learner()?.learner_urls.clone();
    Some(Arc::new(ConfiguredLearner { config, urls }))
}

#[async_trait(?Send)]
impl Learner for ConfiguredLearner {
    fn urls(&self) -> &[String] {
        &self.urls
    }

    async fn check(&self) -> Result<(), Fatal> {
        // The site is no standby yet, so only the primary is checked.
        let of_primary = Config { standby: None, ..self.config.clone() };
        for_rejoin(of_primary, &[], true).await
    }

    async fn attach(&self, other_urls: &[String]) -> Result<(), Fatal> {
        for_rejoin(self.config.clone(), other_urls, false).await
    }
}
