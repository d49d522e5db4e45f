//! Who can be paid under which name, and on what terms.

use crate::config::{Lnurl, LnurlName};
use mux_raft::types::Msat;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// Longest comment: it has to fit into an invoice's description, and into a URL.
pub const COMMENT_MAX: usize = 150;

/// Longest text after a payment (LUD-09).
pub const SUCCESS_CHARS_MAX: usize = 144;

/// Longest description: wallets show it in a line or two.
const DESCRIPTION_CHARS_MAX: usize = 500;

/// Longest name, and longest tag.
const NAME_BYTES_MAX: usize = 64;

/// Everything below this is the pages' own.
pub(super) const PATH: &str = "/.well-known/lnurlp";

/// A name, or its terms, cannot be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoPayee {
    /// `domain`, or as in `names[0].min_sat`.
    pub key: String,
    /// What is wrong.
    pub wrong: String,
    /// What to do.
    pub remedy: String,
}

/// Somebody who can be paid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payee {
    /// `name@domain`, with the tag that the payer gave: `shop+table5@pay.example`.
    pub address: String,
    /// Least amount.
    pub min: Msat,
    /// Greatest.
    pub max: Msat,
    /// Characters; 0: none.
    pub comment_max: usize,
    /// The URL that everything about names begins with.
    pages: String,
    /// Exactly as it is sent: invoices have its hash.
    metadata: String,
    success: Option<Value>,
}

impl Payee {
    /// What a wallet hears first (LUD-06).
    #[must_use]
    pub fn described(&self) -> Value {
        // With the tag, so that it comes back with the amount.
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

    /// What an invoice is described by.
    #[must_use]
    pub fn description_hash(&self) -> [u8; 32] {
        Sha256::digest(&self.metadata).into()
    }

    /// What a wallet hears with the invoice.
    #[must_use]
    pub fn answered(&self, payment_request: &str) -> Value {
        let mut answer = json!({ "pr": payment_request, "routes": [] });
        if let Some(success) = &self.success {
            answer["successAction"] = success.clone();
        }
        answer
    }

    fn with_tag(&self, tag: &str) -> Self {
        Self { address: self.address.replacen('@', &format!("+{tag}@"), 1), ..self.clone() }
    }

    /// Whether these terms are his. The comment comes back without what cannot be seen.
    ///
    /// # Errors
    /// For the payer.
    pub fn judge(&self, amount: Option<&str>, comment: Option<&str>) -> Result<(Msat, String), String> {
        let amount =
            amount.map(str::trim).filter(|amount| !amount.is_empty()).ok_or("the amount is missing")?;
        let amount = Msat(amount.parse().map_err(|_| "the amount must be a whole number of millisatoshi")?);
        if amount < self.min || amount > self.max {
            return Err(format!("the amount must be {} to {} millisatoshi", self.min.0, self.max.0));
        }
        let comment = comment.unwrap_or_default().trim();
        if comment.chars().count() > self.comment_max {
            return Err(match self.comment_max {
                0 => "comments are not taken here".to_owned(),
                max => format!("the comment is longer than {max} characters"),
            });
        }
        Ok((amount, comment.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()))
    }
}

/// Everybody who can be paid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payees {
    domain: String,
    by_name: BTreeMap<String, Payee>,
}

impl Payees {
    /// Of a configuration. Those that are wrong are left out.
    #[must_use]
    pub fn of(config: &Lnurl) -> (Self, Vec<NoPayee>) {
        let mut problems = Vec::new();
        let domain = domain_of(&config.domain).unwrap_or_else(|problem| {
            problems.push(problem);
            String::new()
        });
        let mut by_name = BTreeMap::new();
        for (at, name) in config.names.iter().enumerate() {
            let problem = |(key, wrong, remedy): Wrong| NoPayee {
                key: format!("names[{at}].{key}"),
                wrong,
                remedy: remedy.to_owned(),
            };
            match payee(&domain, name) {
                Ok((known, _)) if by_name.contains_key(&known) => {
                    problems.push(problem(("name", format!("{known} is there twice"), "remove one")));
                }
                Ok((known, payee)) => {
                    by_name.insert(known, payee);
                }
                Err(wrong) => problems.push(problem(wrong)),
            }
        }
        (Self { domain, by_name }, problems)
    }

    /// Whether there is anything to serve.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.domain.is_empty() || self.by_name.is_empty()
    }

    /// All that are served, without tags.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.by_name.values().filter(|_| !self.domain.is_empty()).map(|payee| payee.address.as_str())
    }

    /// By what somebody typed: capitals, blanks around it and the domain behind it change nothing. A tag (`shop+table5`) is told in the
    /// address alone, and passed over if it could not stand in one.
    #[must_use]
    pub fn find(&self, typed: &str) -> Option<Payee> {
        let typed = typed.trim().to_lowercase();
        let name = match typed.split_once('@') {
            Some((name, domain)) if domain.trim_end_matches('.') == self.domain => name,
            Some(_) => return None,
            None => &typed,
        };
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

/// As it stands behind the @.
fn domain_of(text: &str) -> Result<String, NoPayee> {
    let domain = text.trim().to_ascii_lowercase();
    let domain =
        domain.split_once("://").map_or(domain.as_str(), |(_, rest)| rest).trim_end_matches(['/', '.']);
    let domain = domain.trim_start_matches('@');
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':');
    if domain.chars().all(is_plain) {
        return Ok(domain.to_owned());
    }
    Err(NoPayee {
        key: "domain".into(),
        wrong: format!("{text:?} is no domain"),
        remedy: "write what stands behind the @, as in \"pay.example\"".into(),
    })
}

/// Key, what is wrong, what to do.
type Wrong = (&'static str, String, &'static str);

fn payee(domain: &str, config: &LnurlName) -> Result<(String, Payee), Wrong> {
    let name = config.name.trim().to_ascii_lowercase();
    if !is_name(&name, is_plain) {
        let wrong = format!("{:?} cannot stand before the @", config.name);
        return Err(("name", wrong, "use letters a to z, digits, '-', '_' and '.', at most 64"));
    }
    if config.min_sat == 0 || config.min_sat > config.max_sat {
        let wrong = format!("{} to {} satoshi is no range", config.min_sat, config.max_sat);
        return Err(("min_sat", wrong, "use 1 or more, and no more than max_sat"));
    }
    let sat = |key, sat: u64| {
        let amount = sat
            .checked_mul(1_000)
            .and_then(|msat| muxd_lightning::invoice::amount_msat(i64::try_from(msat).ok()?).ok());
        amount.ok_or_else(|| (key, format!("{sat} satoshi are more than there are"), "use a smaller amount"))
    };
    let (min, max) = (sat("min_sat", config.min_sat)?, sat("max_sat", config.max_sat)?);
    if config.comment_max > COMMENT_MAX {
        return Err((
            "comment_max",
            format!("{} characters are too many", config.comment_max),
            "use 150 at most",
        ));
    }
    if config.description.chars().count() > DESCRIPTION_CHARS_MAX {
        return Err(("description", "it is too long".into(), "use 500 characters at most"));
    }
    let address = format!("{name}@{domain}");
    let description = if config.description.trim().is_empty() { &address } else { &config.description };
    let metadata = json!([["text/plain", description], ["text/identifier", address]]).to_string();
    let scheme = if domain.ends_with(".onion") { "http" } else { "https" };
    let success = success(&format!("{scheme}://{domain}"), config)?;
    let pages = format!("{scheme}://{domain}{PATH}");
    let payee = Payee { address, min, max, comment_max: config.comment_max, pages, metadata, success };
    Ok((name, payee))
}

/// LUD-09. Wallets refuse to pay if it is not as it should be.
fn success(origin: &str, config: &LnurlName) -> Result<Option<Value>, Wrong> {
    let (message, url) = (config.success_message.trim(), config.success_url.trim());
    if message.chars().count() > SUCCESS_CHARS_MAX {
        return Err(("success_message", "wallets take 144 characters at most".into(), "shorten it"));
    }
    if url.is_empty() {
        return Ok((!message.is_empty()).then(|| json!({ "tag": "message", "message": message })));
    }
    let rest = url.strip_prefix(origin);
    if rest.is_none_or(|rest| !rest.is_empty() && !rest.starts_with(['/', '?'])) {
        let wrong = format!("{url:?} is not on {origin}, and wallets open no other page");
        return Err(("success_url", wrong, "use a page of lnurl.domain"));
    }
    let message = if message.is_empty() { "Thank you" } else { message };
    Ok(Some(json!({ "tag": "url", "description": message, "url": url })))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(in crate::lnurl) fn shop() -> LnurlName {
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

    fn payees(names: Vec<LnurlName>) -> (Payees, Vec<NoPayee>) {
        Payees::of(&Lnurl { domain: " https://Pay.Example/ ".into(), names, ..Lnurl::default() })
    }

    #[test]
    fn names_are_found_as_people_type_them() {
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
    fn a_wallet_hears_what_the_specifications_say() {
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
            "the rest is the same, as LUD-16 has it"
        );
    }

    #[test]
    fn amounts_and_comments_are_judged() {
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
    fn what_wallets_would_refuse_is_told_by_its_key() {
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
        fn nothing_that_is_typed_makes_it_panic(typed in ".{0,40}", amount in ".{0,25}", comment in ".{0,20}") {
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
