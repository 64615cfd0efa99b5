//! A client for IAM: users, their access keys, and paginated lists.

use roxmltree::Node;
use strongroom_kit::time;

use super::{
    credentials::AwsCredentials,
    query::{AwsCallError, AwsQueryClient},
    xml,
};

/// IAM's quotas keep the lists of one user or group far shorter.
const MAX_PAGES: usize = 100;

pub struct IamUser {
    pub name: String,
    /// The unique ID, which a later user of the same name does not have.
    pub id: String,
    pub arn: String,
}

#[derive(Clone, Debug)]
pub struct IamAccessKey {
    pub id: String,
    /// Unix time in seconds, by AWS's clock.
    pub created_at: i64,
    pub is_active: bool,
}

/// A list action, and where its result has the names.
#[derive(Clone, Copy)]
pub struct IamListing {
    pub action: &'static str,
    /// The element that contains the members.
    pub list: &'static str,
    /// The path from a member to its name; empty if the member is the name.
    pub name: &'static [&'static str],
}

#[derive(Clone)]
pub struct IamClient(pub AwsQueryClient);

impl IamClient {
    #[must_use]
    pub fn with_credentials(&self, credentials: AwsCredentials) -> Self {
        Self(AwsQueryClient {
            credentials,
            ..self.0.clone()
        })
    }

    /// Looks up the named user, or else the one whose key signs the call.
    pub async fn get_user(&self, name: Option<&str>) -> Result<IamUser, AwsCallError> {
        let parameter = name.map(|name| ("UserName", name));
        let body = self.0.call("GetUser", parameter.as_slice()).await?;
        let field = |name| self.0.result_text("GetUser", &body, &["User", name]);
        Ok(IamUser {
            name: field("UserName")?,
            id: field("UserId")?,
            arn: field("Arn")?,
        })
    }

    pub async fn list_access_keys(&self, user: &str) -> Result<Vec<IamAccessKey>, AwsCallError> {
        let parse = |member: Node<'_, '_>| {
            Some(IamAccessKey {
                id: xml::text_at(member, &["AccessKeyId"])?,
                created_at: time::parse_secs(&xml::text_at(member, &["CreateDate"])?)?,
                is_active: xml::text_at(member, &["Status"])? == "Active",
            })
        };
        self.list(
            "ListAccessKeys",
            "AccessKeyMetadata",
            &[("UserName", user)],
            parse,
        )
        .await
    }

    /// Is not repeated after a lost response: that would leave a key whose secret nobody has.
    pub async fn create_access_key(&self, user: &str) -> Result<AwsCredentials, AwsCallError> {
        const ACTION: &str = "CreateAccessKey";
        let body = self
            .0
            .call_at_most_once(ACTION, &[("UserName", user)])
            .await?;
        let field = |name| self.0.result_text(ACTION, &body, &["AccessKey", name]);
        Ok(AwsCredentials {
            access_key_id: field("AccessKeyId")?,
            secret_access_key: field("SecretAccessKey")?.into(),
            token: None,
        })
    }

    pub async fn delete_access_key(&self, user: &str, id: &str) -> Result<(), AwsCallError> {
        self.apply(
            "DeleteAccessKey",
            &[("AccessKeyId", id), ("UserName", user)],
        )
        .await
    }

    /// Calls an action that has no result and is safe to repeat. A 200 from anything but IAM, such
    /// as a proxy's error page, is a failure.
    pub async fn apply(
        &self,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> Result<(), AwsCallError> {
        let body = self.0.call(action, parameters).await?;
        let root = format!("{action}Response");
        match xml::parse(&body) {
            Some(document) if xml::element(document.root(), &[&root]).is_some() => Ok(()),
            Some(_) | None => Err(self.0.malformed(action)),
        }
    }

    /// Returns the names on all pages of a list.
    pub async fn list_names(
        &self,
        listing: IamListing,
        parameters: &[(&str, &str)],
    ) -> Result<Vec<String>, AwsCallError> {
        let parse = |member: Node<'_, '_>| xml::text_at(member, listing.name);
        self.list(listing.action, listing.list, parameters, parse)
            .await
    }

    /// IAM may truncate a list at any length, whatever `MaxItems` is.
    async fn list<T>(
        &self,
        action: &str,
        list: &str,
        parameters: &[(&str, &str)],
        parse: impl Fn(Node<'_, '_>) -> Option<T>,
    ) -> Result<Vec<T>, AwsCallError> {
        let mut members = Vec::new();
        let mut marker: Option<String> = None;
        for _ in 0..MAX_PAGES {
            let mut parameters = parameters.to_vec();
            parameters.extend(marker.as_deref().map(|marker| ("Marker", marker)));
            let body = self.0.call(action, &parameters).await?;
            let page = parse_page(&body, action, list, &parse);
            let page = page.ok_or_else(|| self.0.malformed(action))?;
            members.extend(page.members);
            marker = page.next_marker;
            if marker.is_none() {
                return Ok(members);
            }
        }
        Err(self.0.malformed(action))
    }
}

struct IamListPage<T> {
    members: Vec<T>,
    next_marker: Option<String>,
}

fn parse_page<T>(
    body: &[u8],
    action: &str,
    list: &str,
    parse: &impl Fn(Node<'_, '_>) -> Option<T>,
) -> Option<IamListPage<T>> {
    let document = xml::parse(body)?;
    let result = xml::element(
        document.root(),
        &[&format!("{action}Response"), &format!("{action}Result")],
    )?;
    let mut members = Vec::new();
    if let Some(list) = xml::element(result, &[list]) {
        for member in list.children().filter(Node::is_element) {
            members.push(parse(member)?);
        }
    }
    let next_marker = match xml::text_at(result, &["IsTruncated"]).as_deref() {
        Some("true") => Some(xml::text_at(result, &["Marker"])?),
        Some(_) | None => None,
    };
    Some(IamListPage {
        members,
        next_marker,
    })
}
