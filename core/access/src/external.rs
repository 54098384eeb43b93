//! Users who have no account here. An identity provider authenticates them, and their groups give
//! them a role and rights.

use crate::ldap_names::is_same_group;
use crate::user::check_name;
use crate::{Access, Error, ErrorKind, Principal, Role, User};
use packhorse_model::NAME_LIMIT_BYTES;
use std::cmp::Ordering;
use std::sync::Arc;

/// Separates the name and the groups in [`Principal::for_other_node`]. Neither contains it.
const SEPARATOR: &str = "\n";

/// A kind of identity provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// OpenID Connect, whose proof is a signed token.
    Oidc,
    /// An LDAP directory, which checks a password.
    Ldap,
}

impl Provider {
    /// Returns the prefix of its users' names, without the colon.
    pub fn name(self) -> &'static str {
        match self {
            Provider::Oidc => "oidc",
            Provider::Ldap => "ldap",
        }
    }

    /// The inverse of [`Provider::name`], in any case.
    pub fn by_name(name: &str) -> Option<Provider> {
        [Provider::Oidc, Provider::Ldap]
            .into_iter()
            .find(|provider| provider.name().eq_ignore_ascii_case(name))
    }
}

/// What a provider has verified.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The user's name at the provider.
    pub name: String,
    /// All of the user's groups.
    pub groups: Vec<String>,
    /// When the login ends, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
}

/// What the members of a provider's group get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The name at the provider, or `*` for all of its users.
    pub name: String,
    /// `None` stands for every provider.
    pub provider: Option<Provider>,
    /// The role and the permissions.
    pub grants: User,
}

impl Group {
    /// Returns whether a user of `provider` who is in `groups` there is a member of this group.
    fn includes(&self, provider: Provider, groups: &[String]) -> bool {
        if self.provider.is_some_and(|only| only != provider) {
            return false;
        }

        let is_this_group = |name: &String| {
            *name == self.name || (provider == Provider::Ldap && is_same_group(name, &self.name))
        };
        self.name == "*" || groups.iter().any(is_this_group)
    }
}

/// One login through a provider. Logins of the same user are equal.
#[derive(Debug)]
pub struct ExternalUser {
    /// `PROVIDER:NAME`. The name of an account has no colon, so nobody can pose as one.
    pub(crate) name: Arc<str>,
    pub(crate) expires_ms: Option<i64>,
    /// The configured groups that included the user, as they were at the login.
    groups: Vec<Group>,
    /// The sum of those groups' grants.
    account: User,
}

impl ExternalUser {
    /// Returns the sum of the groups' grants, unless one of them has changed since the login.
    pub(crate) fn account(&self, current: &[Group]) -> Result<&User, Error> {
        match self.groups.iter().find(|group| !current.contains(group)) {
            Some(group) => Err(ErrorKind::Denied
                .error(format!("group {:?} was changed; log in again", group.name))),
            None => Ok(&self.account),
        }
    }

    /// Returns the name without the provider's prefix.
    pub(crate) fn name_at_provider(&self) -> &str {
        self.name.split_once(':').map_or("", |(_, name)| name)
    }

    /// Returns the name and the names of the groups, joined by [`SEPARATOR`].
    pub(crate) fn with_groups(&self) -> String {
        let mut text = self.name.to_string();
        for group in &self.groups {
            text.push_str(SEPARATOR);
            text.push_str(&group.name);
        }
        text
    }
}

impl Ord for ExternalUser {
    fn cmp(&self, other: &ExternalUser) -> Ordering {
        self.name.cmp(&other.name)
    }
}

impl PartialOrd for ExternalUser {
    fn partial_cmp(&self, other: &ExternalUser) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ExternalUser {
    fn eq(&self, other: &ExternalUser) -> bool {
        self.name == other.name
    }
}

impl Eq for ExternalUser {}

impl Access {
    /// Returns the provider that must check a password. An account takes precedence over the
    /// directory.
    pub fn provider_for(&self, user: &str, password: &str) -> Option<Provider> {
        // A JSON Web Token has three parts in Base64, of which the first starts with `{"`.
        let is_token =
            password.starts_with("ey") && password.len() > 32 && password.split('.').count() == 3;

        if is_token && self.has_provider(Provider::Oidc) {
            Some(Provider::Oidc)
        } else if self.has_provider(Provider::Ldap) && self.user(user).is_none() {
            Some(Provider::Ldap)
        } else {
            None
        }
    }

    fn has_provider(&self, provider: Provider) -> bool {
        !self.is_open() && self.policy().providers.contains(&provider)
    }

    /// Returns the principal for a verified identity, which must be in a configured group.
    pub fn admit_identity(
        &self,
        provider: Provider,
        identity: &Identity,
    ) -> Result<Principal, Error> {
        // Subjects such as those of Kubernetes contain colons.
        check_name("user", &identity.name.replace(':', "."))?;
        let name = format!("{}:{}", provider.name(), identity.name);
        if name.len() > NAME_LIMIT_BYTES {
            let length = name.len();
            return Err(ErrorKind::Invalid.error(format!(
                "a user name must have at most {NAME_LIMIT_BYTES} bytes, got {length}"
            )));
        }

        let applies = |group: &&Group| {
            self.has_provider(provider) && group.includes(provider, &identity.groups)
        };
        let groups: Vec<Group> = self
            .policy()
            .groups
            .iter()
            .filter(applies)
            .cloned()
            .collect();
        let Some(role) = combined_role(&groups) else {
            let groups = format!("{:?}", identity.groups);
            return Err(ErrorKind::Denied.error(format!(
                "no [[group]] includes user {name:?}, whose groups are {groups:.500}"
            )));
        };

        let mut account = User {
            role,
            permissions: Some(Default::default()),
            ..User::default()
        };
        if role == Role::User {
            for group in &groups {
                for (pattern, rights) in group.grants.effective_permissions() {
                    account.grant(pattern, rights)?;
                }
            }
        }

        Ok(Principal::External(Arc::new(ExternalUser {
            name: name.into(),
            expires_ms: identity.expires_ms,
            groups,
            account,
        })))
    }

    /// Reads the result of [`Principal::for_other_node`]. Groups give what they give on this node.
    pub fn principal_from_node(&self, text: &str) -> Option<Principal> {
        let Some((provider, rest)) = text.split_once(':') else {
            return self.principal(text);
        };

        let mut parts = rest.split(SEPARATOR).map(String::from);
        let identity = Identity {
            name: parts.next()?,
            groups: parts.collect(),
            expires_ms: None,
        };
        self.admit_identity(Provider::by_name(provider)?, &identity)
            .ok()
    }
}

/// Returns the role of a member of all these groups, or `None` if there is no group.
///
/// `user` ranks above the read-only roles, because only that role can add up the rights of several groups.
fn combined_role(groups: &[Group]) -> Option<Role> {
    [Role::Admin, Role::User, Role::Viewer, Role::Monitor]
        .into_iter()
        .find(|role| groups.iter().any(|group| group.grants.role == *role))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Policy, Users};
    use packhorse_model::Pattern;

    fn access(rights: &str) -> Access {
        let mut shop = Group {
            name: "shop".into(),
            ..Group::default()
        };
        shop.grants
            .grant(Pattern::new("orders.#").unwrap(), rights.parse().unwrap())
            .unwrap();
        let with_role = |name: &str, provider, role| Group {
            name: name.into(),
            provider,
            grants: User {
                role,
                ..User::default()
            },
        };
        let groups = vec![
            shop,
            with_role("ops", Some(Provider::Ldap), Role::Admin),
            with_role("support", None, Role::Viewer),
        ];
        let mut users = Users::new([0; 32]);
        users.add("admin", 1).unwrap().role = Role::Admin;
        Access::default().updated(
            Some(users),
            Policy {
                providers: vec![Provider::Oidc, Provider::Ldap],
                groups,
                ..Policy::default()
            },
        )
    }

    #[test]
    fn groups_add_up_and_apply_only_to_their_provider() {
        let access = access("send");
        let user = access
            .principal_from_node("oidc:a:b\nshop\nsupport\nops")
            .unwrap();
        assert_eq!(
            ["orders.eu", "other"].map(|name| access.rights(&user, name).to_string()),
            ["send,browse", "browse"]
        );
        assert_eq!(user.for_other_node().unwrap(), "oidc:a:b\nshop\nsupport");
        assert_eq!(
            access.role(&access.principal_from_node("ldap:a\nOPS").unwrap()),
            Some(Role::Admin)
        );
        for refused in [
            "oidc:a",
            "oidc:a\nops",
            "oidc:a\nSHOP",
            "oidc:\nshop",
            "other:a\nshop",
        ] {
            assert_eq!(access.principal_from_node(refused), None, "{refused}");
        }
        let forged = Identity {
            name: "a\nops".into(),
            groups: vec!["shop".into()],
            expires_ms: None,
        };
        assert!(access.admit_identity(Provider::Ldap, &forged).is_err());
    }

    #[test]
    fn a_namesake_is_not_the_account_and_a_changed_group_ends_the_login() {
        let before = access("send");
        let [namesake, other] = ["oidc:admin\nshop", "oidc:app\nshop"]
            .map(|text| before.principal_from_node(text).unwrap());
        assert_eq!(before.role(&namesake), Some(Role::User));
        assert!(
            before.check_user_id(&namesake, b"admin").is_err()
                && before.check_user_id(&other, b"x").is_err()
        );
        assert!(before.check_user_id(&other, b"app").is_ok());
        assert_eq!(
            (access("send").role(&other), access("receive").role(&other)),
            (Some(Role::User), None)
        );
    }
}
