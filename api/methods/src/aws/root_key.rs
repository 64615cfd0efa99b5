//! Lets [`aws_root`](strongroom_external::rotation::aws_root) rotate the key of `config/client`.

use async_trait::async_trait;
use strongroom_cloud::aws::{
    credentials::AwsCredentials,
    iam::IamClient,
    partition::Partition,
    query::{AwsQueryApi, AwsQueryClient},
};
use strongroom_external::rotation::aws_root::AwsRootKeyConfig;
use strongroom_kit::{Cx, Failure, Secret};

use super::config::AwsClientConfig;

#[async_trait]
impl AwsRootKeyConfig for AwsClientConfig {
    fn access_key_id(&self) -> Option<&str> {
        let is_set = !self.access_key.is_empty() && !self.secret_key().reveal().is_empty();
        is_set.then_some(self.access_key.as_str())
    }

    fn secret_key(&self) -> Secret {
        self.secret_key.clone().unwrap_or_default()
    }

    fn set_access_key(&mut self, id: String, secret: Secret) {
        self.access_key = id;
        self.secret_key = Some(secret);
    }

    async fn iam_client(&self, cx: Cx<'_>) -> Result<IamClient, Failure> {
        let partition = Partition::from_region(&self.sts_region);
        let url = match self.iam_endpoint.as_str() {
            "" => partition.iam_url(),
            configured => configured.to_owned(),
        };
        Ok(IamClient(AwsQueryClient {
            api: AwsQueryApi::iam(partition.home_region, url),
            credentials: AwsCredentials {
                access_key_id: self.access_key.clone(),
                secret_access_key: self.secret_key(),
                token: None,
            },
            max_retries: self.retry_policy().max_retries,
            now: cx.now(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use strongroom_cloud::aws::testing::FakeAws;
    use strongroom_kit::{
        Operation::{Delete, Read, Write},
        RequestFields, Transaction, random,
        testing::TestMount,
    };

    use super::*;

    const CONFIG: &str = "config/client";

    async fn mount_with_key() -> (TestMount<'static>, FakeAws) {
        let aws = FakeAws::start().await;
        aws.add_user("server");
        let (id, secret) = aws.add_key("server");
        let mut mount = crate::cloud::tests::mount("aws");
        mount.accessor = random::uuid().unwrap().leak();
        let config = json!({"access_key": id, "secret_key": secret, "iam_endpoint": aws.url()});
        mount.run(Write, CONFIG, config).await.unwrap();
        (mount, aws)
    }

    async fn only_key(mount: &TestMount<'_>, aws: &FakeAws) -> String {
        let store = Transaction::new(&mount.data);
        let config: AwsClientConfig = store.get_or_not_found("").await.unwrap();
        assert!(aws.accepts(&config.access_key, config.secret_key().reveal()));
        assert_eq!(aws.keys("server").len(), 1);
        config.access_key
    }

    async fn advance(mount: &mut TestMount<'_>, seconds: u64) {
        mount.now_ms += seconds * 1000;
        mount
            .with_transaction(&RequestFields::default(), async |cx| {
                mount.table.run_periodic_task(cx).await
            })
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn the_key_is_rotated_on_request_and_when_due() {
        let (mut mount, aws) = mount_with_key().await;
        let first = only_key(&mount, &aws).await;
        mount.run(Write, "config/rotate-root", "{}").await.unwrap();
        let second = only_key(&mount, &aws).await;
        assert_ne!(first, second);

        mount
            .run(Write, CONFIG, json!({"rotation_period": "1m"}))
            .await
            .unwrap();
        assert_eq!(
            mount.data(Read, CONFIG, "{}").unwrap()["rotation_period"],
            60
        );
        advance(&mut mount, 50).await;
        assert_eq!(only_key(&mount, &aws).await, second);
        advance(&mut mount, 20).await;
        assert_ne!(only_key(&mount, &aws).await, second);

        let calls = aws.actions();
        mount.run(Delete, CONFIG, "{}").await.unwrap();
        advance(&mut mount, 120).await;
        assert_eq!(aws.actions(), calls);
    }

    #[tokio::test]
    async fn nothing_is_rotated_or_stored_while_older_nodes_may_run() {
        let (mut mount, aws) = mount_with_key().await;
        mount.data.set_feature_level(2);
        let paths = mount.data.paths();
        assert!(mount.run(Write, "config/rotate-root", "{}").await.is_err());
        assert!(
            mount
                .run(Write, CONFIG, json!({"rotation_period": "1m"}))
                .await
                .is_err()
        );
        advance(&mut mount, 120).await;
        assert_eq!(mount.data.paths(), paths);
        assert!(aws.actions().is_empty());
    }
}
