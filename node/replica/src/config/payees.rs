//! The Lightning addresses, with their limits and LNURL responses.

use super::{Lnurl, LnurlName};
use anyhow::anyhow;
use mux_raft::machine::applications::LightningAddress;
use mux_raft::types::{ApplicationId, Msat};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// Maximum length of a comment, in characters. A comment must fit into an invoice's description and into a URL.
pub const COMMENT_MAX: usize = 150;

/// Maximum length of a success message, in characters (LUD-09).
pub const SUCCESS_CHARS_MAX: usize = 144;

/// Maximum length of a description, in characters. Wallets show it in one or two lines.
const DESCRIPTION_CHARS_MAX: usize = 500;

/// Maximum length of a name or a tag, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The path prefix of all LNURL endpoints.
pub(crate) const PATH: &str = "/.well-known/lnurlp";

/// An error in the configuration of a Lightning address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PayeeConfigError {
    /// The configuration key, such as `domain` or `names[0].min_sat`.
    pub key: String,
    /// A description of the problem.
    pub wrong: String,
    /// Instructions to fix the problem.
    pub remedy: String,
}

/// A Lightning address with its payment limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payee {
    /// The address as `name@domain`, including the payer's tag if there is one, as in `shop+table5@pay.example`.
    pub address: String,
    /// The minimum amount.
    pub min: Msat,
    /// The maximum amount.
    pub max: Msat,
    /// Maximum length of a comment, in characters. 0 disables comments.
    pub comment_max: usize,
    /// The base URL of the LNURL endpoints.
    pages: String,
    /// The exact metadata string that wallets receive. Invoices contain its hash.
    metadata: String,
    success: Option<Value>,
    /// The settings from which the other fields are derived.
    settings: LightningAddress,
}

impl Payee {
    /// Returns the application that owns the address's invoices.
    #[must_use]
    pub fn owner(&self) -> Option<ApplicationId> {
        self.settings.owner
    }

    /// Returns the `payRequest` response to a wallet's first request (LUD-06).
    #[must_use]
    pub fn described(&self) -> Value {
        // Keep the tag in the callback URL, so that the wallet sends it back with the amount.
        let name = self.address.split('@').next().unwrap_or_default();
        json!({
            "tag": "payRequest",
            "callback": format!("{}/{name}/invoice", self.pages),
            "minSendable": self.min.0,
            "maxSendable": self.max.0,
            "metadata": self.metadata,
            "commentAllowed": self.comment_max,
        })
    }

    /// Returns the description hash for this payee's invoices.
    #[must_use]
    pub fn description_hash(&self) -> [u8; 32] {
        Sha256::digest(&self.metadata).into()
    }

    /// Returns the callback response, which contains the invoice.
    #[must_use]
    pub fn answered(&self, payment_request: &str) -> Value {
        let mut answer = json!({ "pr": payment_request, "routes": [] });
        if let Some(success) = &self.success {
            answer["successAction"] = success.clone();
        }
        answer
    }

    /// Returns the URL at which the payer can check whether this invoice was paid (LUD-21).
    pub(crate) fn verify_url(&self, token: &str, payment_request: &str) -> String {
        let name = self.address.split('@').next().unwrap_or_default();
        format!("{}/{name}/verify/{token}/{payment_request}", self.pages)
    }

    fn with_tag(&self, tag: &str) -> Self {
        Self { address: self.address.replacen('@', &format!("+{tag}@"), 1), ..self.clone() }
    }

    /// Validates a payer's amount and comment against this payee's limits. Replaces control characters in the comment
    /// with spaces, and drops the comment if the payee accepts none.
    ///
    /// # Errors
    /// Returns a message for the payer.
    pub fn judge(&self, amount: Option<&str>, comment: Option<&str>) -> Result<(Msat, String), String> {
        let amount =
            amount.map(str::trim).filter(|amount| !amount.is_empty()).ok_or("the amount is missing")?;
        let amount = Msat(amount.parse().map_err(|_| "the amount must be a whole number of millisatoshi")?);
        if amount < self.min || amount > self.max {
            return Err(format!("the amount must be {} to {} millisatoshi", self.min.0, self.max.0));
        }
        // Some wallets send a comment without checking whether the address accepts one.
        let comment = comment.filter(|_| self.comment_max > 0).unwrap_or_default().trim();
        if comment.chars().count() > self.comment_max {
            return Err(format!("the comment is longer than {} characters", self.comment_max));
        }
        Ok((amount, comment.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()))
    }
}

/// All configured Lightning addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payees {
    domain: String,
    by_name: BTreeMap<String, Payee>,
}

impl Payees {
    /// Builds the payees from the configuration. Invalid entries are skipped and returned as errors.
    #[must_use]
    pub fn of(config: &Lnurl) -> (Self, Vec<PayeeConfigError>) {
        let mut problems = Vec::new();
        let domain = domain_of(&config.domain).unwrap_or_else(|problem| {
            problems.push(problem);
            String::new()
        });
        let mut by_name = BTreeMap::new();
        for (at, name) in config.names.iter().enumerate() {
            let problem = |(key, wrong, remedy): ConfigKeyProblem| PayeeConfigError {
                key: format!("names[{at}].{key}"),
                wrong,
                remedy: remedy.to_owned(),
            };
            match payee(&domain, &settings_of(name)) {
                Ok((known, _)) if by_name.contains_key(&known) => {
                    let wrong = format!("{known} is listed twice");
                    problems.push(problem(("name", wrong, "remove the duplicate")));
                }
                Ok((known, payee)) => {
                    by_name.insert(known, payee);
                }
                Err(wrong) => problems.push(problem(wrong)),
            }
        }
        (Self { domain, by_name }, problems)
    }

    /// Returns whether there is no address to serve.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.domain.is_empty() || self.by_name.is_empty()
    }

    /// Returns the domain that follows the `@`, or `None` if the replica serves no Lightning addresses.
    #[must_use]
    pub fn domain(&self) -> Option<&str> {
        (!self.domain.is_empty()).then_some(self.domain.as_str())
    }

    /// Returns the same names on another domain, without those that fail [`Self::check`] there.
    pub(crate) fn on_domain(&self, domain: &str) -> Self {
        let by_name = self.settings().filter_map(|address| payee(domain, address).ok()).collect();
        Self { domain: domain.to_owned(), by_name }
    }

    /// Returns the settings of all addresses, ordered by name.
    pub fn settings(&self) -> impl Iterator<Item = &LightningAddress> {
        self.by_name.values().map(|payee| &payee.settings)
    }

    /// Validates an address like a configured one.
    pub fn check(&self, address: &LightningAddress) -> anyhow::Result<()> {
        payee(&self.domain, address)
            .map(drop)
            .map_err(|(key, wrong, remedy)| anyhow!("{key}: {wrong}: {remedy}"))
    }

    /// Adds the addresses of the replicated state, except those that fail [`Self::check`]. They replace configured
    /// ones, so that an edit of one replica's file cannot take payments away from an application.
    pub(crate) fn with_added(mut self, added: &BTreeMap<String, LightningAddress>) -> Self {
        self.by_name.retain(|name, _| !added.contains_key(name));
        self.by_name.extend(added.values().filter_map(|address| payee(&self.domain, address).ok()));
        self
    }

    /// Returns the name in a typed name or address, in lower case. Returns `None` for an address of another domain.
    pub fn name_in(&self, typed: &str) -> Option<String> {
        let typed = typed.trim().to_lowercase();
        match typed.split_once('@') {
            Some((name, domain)) => {
                (domain.trim_end_matches('.') == self.domain).then(|| name.trim().to_owned())
            }
            None => Some(typed),
        }
    }

    /// Returns all served addresses, without tags.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.by_name.values().filter(|_| !self.domain.is_empty()).map(|payee| payee.address.as_str())
    }

    /// Finds a payee by the name that a payer entered, ignoring case, surrounding whitespace and an appended `@domain`.
    /// A tag (`shop+table5`) affects only the returned address, and an invalid tag is ignored.
    #[must_use]
    pub fn find(&self, typed: &str) -> Option<Payee> {
        let typed = self.name_in(typed)?;
        let name = typed.as_str();
        let (name, tag) = name.split_once('+').unwrap_or((name, ""));
        let (payee, tag) = (self.by_name.get(name.trim())?, tag.trim());
        let is_tag = is_name(tag, |c| is_plain(c) || c == '+');
        Some(if is_tag { payee.with_tag(tag) } else { payee.clone() })
    }
}

fn is_name(text: &str, is_allowed: impl Fn(char) -> bool) -> bool {
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && text.chars().all(is_allowed)
}

fn is_plain(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_' | '.')
}

/// Normalizes the configured domain to the form that follows the `@` in an address.
fn domain_of(text: &str) -> Result<String, PayeeConfigError> {
    let domain = text.trim().to_ascii_lowercase();
    let domain =
        domain.split_once("://").map_or(domain.as_str(), |(_, rest)| rest).trim_end_matches(['/', '.']);
    let domain = domain.trim_start_matches('@');
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':');
    if domain.chars().all(is_plain) {
        return Ok(domain.to_owned());
    }
    Err(PayeeConfigError {
        key: "domain".into(),
        wrong: format!("{text:?} is not a valid domain"),
        remedy: "use the part of the address after the @, as in \"pay.example\"".into(),
    })
}

/// A configuration error: the key, the problem and the fix.
type ConfigKeyProblem = (&'static str, String, &'static str);

fn settings_of(config: &LnurlName) -> LightningAddress {
    let LnurlName { name, description, min_sat, max_sat, comment_max, success_message, success_url } =
        config.clone();
    let comment_max = u32::try_from(comment_max).unwrap_or(u32::MAX);
    LightningAddress {
        name,
        owner: None,
        description,
        min_sat,
        max_sat,
        comment_max,
        success_message,
        success_url,
    }
}

fn payee(domain: &str, config: &LightningAddress) -> Result<(String, Payee), ConfigKeyProblem> {
    let name = config.name.trim().to_ascii_lowercase();
    if !is_name(&name, is_plain) {
        let wrong = format!("{:?} is not a valid name for a Lightning address", config.name);
        return Err(("name", wrong, "use 1 to 64 characters: letters a to z, digits, '-', '_' and '.'"));
    }
    if config.min_sat == 0 || config.min_sat > config.max_sat {
        let wrong = format!("{} to {} satoshi is not a valid range", config.min_sat, config.max_sat);
        return Err(("min_sat", wrong, "use a value from 1 to max_sat"));
    }
    let sat = |key, sat: u64| {
        let amount = sat
            .checked_mul(1_000)
            .and_then(|msat| muxd_lightning::invoice::amount_msat(i64::try_from(msat).ok()?).ok());
        amount.ok_or_else(|| {
            (key, format!("{sat} satoshi exceeds the maximum invoice amount"), "use a smaller amount")
        })
    };
    let (min, max) = (sat("min_sat", config.min_sat)?, sat("max_sat", config.max_sat)?);
    let comment_max = config.comment_max as usize;
    if comment_max > COMMENT_MAX {
        let wrong = format!("a limit of {} characters is too high", config.comment_max);
        return Err(("comment_max", wrong, "use at most 150"));
    }
    if config.description.chars().count() > DESCRIPTION_CHARS_MAX {
        return Err(("description", "the description is too long".into(), "use at most 500 characters"));
    }
    let address = format!("{name}@{domain}");
    let description = if config.description.trim().is_empty() { &address } else { &config.description };
    let metadata = json!([["text/plain", description], ["text/identifier", address]]).to_string();
    let scheme = if domain.ends_with(".onion") { "http" } else { "https" };
    let success = success(&format!("{scheme}://{domain}"), config)?;
    let pages = format!("{scheme}://{domain}{PATH}");
    let settings = LightningAddress { name: name.clone(), ..config.clone() };
    let payee = Payee { address, min, max, comment_max, pages, metadata, success, settings };
    Ok((name, payee))
}

/// Builds the success action (LUD-09). Wallets refuse to pay if it is invalid.
fn success(origin: &str, config: &LightningAddress) -> Result<Option<Value>, ConfigKeyProblem> {
    let (message, url) = (config.success_message.trim(), config.success_url.trim());
    if message.chars().count() > SUCCESS_CHARS_MAX {
        let wrong = "wallets accept at most 144 characters".into();
        return Err(("success_message", wrong, "shorten the message"));
    }
    if url.is_empty() {
        return Ok((!message.is_empty()).then(|| json!({ "tag": "message", "message": message })));
    }
    let rest = url.strip_prefix(origin);
    if rest.is_none_or(|rest| !rest.is_empty() && !rest.starts_with(['/', '?'])) {
        let wrong = format!("{url:?} is not on {origin}, and wallets do not open URLs on other domains");
        return Err(("success_url", wrong, "use a URL on lnurl.domain"));
    }
    let message = if message.is_empty() { "Thank you" } else { message };
    Ok(Some(json!({ "tag": "url", "description": message, "url": url })))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn shop() -> LnurlName {
        LnurlName {
            name: "shop".into(),
            description: "Caf\u{e9} \"Zum Hasen\"".into(),
            min_sat: 1,
            max_sat: 100,
            comment_max: 5,
            success_message: "Thanks!".into(),
            success_url: String::new(),
        }
    }

    fn payees(names: Vec<LnurlName>) -> (Payees, Vec<PayeeConfigError>) {
        Payees::of(&Lnurl { domain: " https://Pay.Example/ ".into(), names, ..Lnurl::default() })
    }

    #[test]
    fn a_payee_is_found_regardless_of_case_whitespace_and_tag() {
        let (payees, problems) = payees(vec![LnurlName { name: "Shop ".into(), ..shop() }]);
        assert_eq!(problems, []);
        for typed in [
            "shop",
            "Shop",
            " SHOP ",
            "shop@pay.example",
            "shop@Pay.Example.",
            "shop+",
            "shop+table 5",
            "shop+\u{e9}",
        ] {
            assert_eq!(payees.find(typed).unwrap().address, "shop@pay.example", "{typed:?}");
        }
        for typed in ["shop+table5", " Shop+Table5@pay.example"] {
            assert_eq!(payees.find(typed).unwrap().address, "shop+table5@pay.example", "{typed:?}");
        }
        for typed in ["", "shopp", "shop@other.example", "@pay.example", "+shop", "sh op"] {
            assert_eq!(payees.find(typed), None, "{typed:?}");
        }
    }

    #[test]
    fn lnurl_pay_responses_match_the_lud_specifications() {
        let (payees, _) = payees(vec![shop()]);
        let shop = payees.find("shop").unwrap();
        let described = shop.described();
        let metadata = r#"[["text/plain","Café \"Zum Hasen\""],["text/identifier","shop@pay.example"]]"#;
        assert_eq!(
            described,
            json!({
                "tag": "payRequest",
                "callback": "https://pay.example/.well-known/lnurlp/shop/invoice",
                "minSendable": 1_000,
                "maxSendable": 100_000,
                "metadata": metadata,
                "commentAllowed": 5,
            })
        );
        assert_eq!(shop.description_hash(), <[u8; 32]>::from(Sha256::digest(metadata)));
        let answer = json!({ "pr": "lnbc1", "routes": [], "successAction": { "tag": "message", "message": "Thanks!" } });
        assert_eq!(shop.answered("lnbc1"), answer);

        let tagged = payees.find("shop+table5").unwrap();
        let callback = "https://pay.example/.well-known/lnurlp/shop+table5/invoice";
        assert_eq!(tagged.described()["callback"], callback);
        assert_eq!(
            tagged.description_hash(),
            shop.description_hash(),
            "the other fields are unchanged, as LUD-16 requires"
        );
    }

    #[test]
    fn an_amount_out_of_range_or_an_overlong_comment_is_refused() {
        let (payees, _) = payees(vec![shop()]);
        let shop = payees.find("shop").unwrap();
        assert_eq!(shop.judge(Some("1000"), None), Ok((Msat(1_000), String::new())));
        assert_eq!(
            shop.judge(Some("100000"), Some(" h\u{e9}\nlo ")),
            Ok((Msat(100_000), "h\u{e9} lo".into()))
        );
        for amount in [
            None,
            Some(""),
            Some("999"),
            Some("100001"),
            Some("-5"),
            Some("1e3"),
            Some("99999999999999999999"),
        ] {
            assert!(shop.judge(amount, None).is_err(), "{amount:?}");
        }
        assert!(shop.judge(Some("1000"), Some("123456")).unwrap_err().contains('5'));
    }

    #[test]
    fn an_lnurl_setting_that_wallets_would_refuse_is_reported_with_its_key() {
        let wrong = |name: LnurlName| payees(vec![name]).1.remove(0).key;
        assert_eq!(wrong(LnurlName { name: "a b".into(), ..shop() }), "names[0].name");
        assert_eq!(wrong(LnurlName { name: String::new(), ..shop() }), "names[0].name");
        assert_eq!(wrong(LnurlName { min_sat: 0, ..shop() }), "names[0].min_sat");
        assert_eq!(wrong(LnurlName { min_sat: 101, ..shop() }), "names[0].min_sat");
        assert_eq!(wrong(LnurlName { max_sat: u64::MAX, ..shop() }), "names[0].max_sat");
        assert_eq!(wrong(LnurlName { comment_max: 151, ..shop() }), "names[0].comment_max");
        assert_eq!(
            wrong(LnurlName { success_message: "x".repeat(145), ..shop() }),
            "names[0].success_message"
        );
        for url in ["https://other.example/", "https://pay.example.evil.example/", "http://pay.example/"] {
            assert_eq!(
                wrong(LnurlName { success_url: url.into(), ..shop() }),
                "names[0].success_url",
                "{url}"
            );
        }
        assert_eq!(
            payees(vec![LnurlName { success_url: "https://pay.example/thanks".into(), ..shop() }]).1,
            []
        );
        assert_eq!(payees(vec![shop(), shop()]).1[0].key, "names[1].name");
        assert_eq!(Payees::of(&Lnurl { domain: "a b".into(), ..Lnurl::default() }).1[0].key, "domain");
    }

    proptest! {
        #[test]
        fn arbitrary_names_amounts_and_comments_never_panic_or_exceed_the_limits(typed in ".{0,40}", amount in ".{0,25}", comment in ".{0,20}") {
            let (payees, _) = payees(vec![shop()]);
            prop_assert!(payees.find(&typed).is_none_or(|payee| payee.address.starts_with("shop")));
            let shop = payees.find("shop").unwrap();
            if let Ok((amount, comment)) = shop.judge(Some(&amount), Some(&comment)) {
                prop_assert!(amount >= shop.min && amount <= shop.max);
                prop_assert!(comment.chars().count() <= 5 && !comment.contains(char::is_control));
            }
        }
    }
}
