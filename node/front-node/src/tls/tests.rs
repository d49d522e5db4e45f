use super::*;
use crate::{CertificateSource, EndpointConfig, LndNet as _, TlsNet};
use mux_raft_io::{ConnectionLimiter, ServerTls, tls_incoming};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, Issuer,
    KeyPair,
};
use std::time::Duration;

type Ca = Issuer<'static, KeyPair>;

const NO_CA: &str = "no CA in the file issued it";
const OTHER_NAMES: &str = "not for the same subject, DNS names and address";

fn authority(name: &str, parent: Option<&Ca>) -> (Certificate, Ca) {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    authority_with(subject, parent)
}

fn authority_with(subject: DistinguishedName, parent: Option<&Ca>) -> (Certificate, Ca) {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.distinguished_name = subject;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = match parent {
        Some(parent) => params.signed_by(&key, parent),
        None => params.self_signed(&key),
    };
    (certificate.unwrap(), Issuer::new(params, key))
}

fn issued_with(by: &Ca, hosts: &str, key: &KeyPair, (from, to): (i32, i32)) -> Certificate {
    let hosts: Vec<String> = hosts.split(' ').map(str::to_owned).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.not_before = rcgen::date_time_ymd(from, 1, 1);
    params.not_after = rcgen::date_time_ymd(to, 1, 1);
    params.signed_by(key, by).unwrap()
}

fn issued(by: &Ca, hosts: &str) -> Certificate {
    issued_with(by, hosts, &KeyPair::generate().unwrap(), (2020, 2200))
}

/// Returns "accepted", or why a client of 192.0.2.1 that has `file` refuses the chain `shown`.
fn outcome(file: &[&Certificate], shown: &[&Certificate]) -> String {
    let pem: String = file.iter().map(|certificate| certificate.pem()).collect();
    let pins = PinnedCertificates::from_pem(pem.as_bytes()).unwrap();
    let shown: Vec<_> = shown.iter().map(|certificate| certificate.der().clone()).collect();
    let name = ServerName::try_from("192.0.2.1").unwrap();
    match pins.verify_server_cert(&shown[0], &shown[1..], &name, &[], UnixTime::now()) {
        Ok(_) => "accepted".to_owned(),
        Err(rustls::Error::InvalidCertificate(error)) => {
            describe_refused(&error).unwrap_or_else(|| NO_CA.to_owned())
        }
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn a_trusted_ca_validates_only_certificates_that_it_issued_for_this_host() {
    let (ca, issuer) = authority("own", None);
    assert_eq!(outcome(&[&ca], &[&issued(&issuer, "192.0.2.1")]), "accepted");
    assert!(outcome(&[&ca], &[&issued(&issuer, "192.0.2.2")]).contains("for another host"));
    assert_eq!(outcome(&[&ca], &[&issued(&authority("own", None).1, "192.0.2.1")]), NO_CA);
}

#[test]
fn a_chain_with_a_private_root_accepts_only_renewals_for_the_same_names() {
    let (root, root_issuer) = authority("root", None);
    let (intermediate, issuer) = authority("intermediate", Some(&root_issuer));
    let own = issued(&issuer, "lnd.embassy localhost 10.0.0.1");
    let chain = [&own, &intermediate, &root];

    // StartOS creates a new intermediate CA at each start.
    let (next, next_issuer) = authority("intermediate", Some(&root_issuer));
    assert_eq!(outcome(&chain, &[&issued(&next_issuer, "lnd.embassy 10.0.0.2"), &next]), "accepted");

    let dated = |years| issued_with(&issuer, "lnd.embassy", &KeyPair::generate().unwrap(), years);
    for (shown, expected) in [
        (issued(&issuer, "other.embassy 192.0.2.1 localhost 10.0.0.1"), OTHER_NAMES),
        (issued(&authority("intermediate", None).1, "lnd.embassy"), NO_CA),
        (dated((2019, 2200)), "is older"),
        (dated((2020, 2021)), "has expired"),
        (dated((2199, 2200)), "not valid yet"),
    ] {
        let text = outcome(&chain, &[&shown]);
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn a_chain_refuses_its_cas_certificate_for_another_service_or_host() {
    let (root, issuer) = authority("root", None);
    for (own, other, expected) in [
        ("box.example", "box.example shop.example", OTHER_NAMES),
        ("lnd 192.0.2.1", "lnd 192.0.2.2", OTHER_NAMES),
        ("localhost", "localhost", "no DNS name"),
        ("*.example.org", "*.example.org", "no DNS name"),
    ] {
        let text = outcome(&[&issued(&issuer, own), &root], &[&issued(&issuer, other)]);
        assert!(text.contains(expected), "{other}: {text}");
    }
    let mut shop = CertificateParams::new(["box.example".to_owned()]).unwrap();
    shop.distinguished_name.push(DnType::CommonName, "shop");
    let shop = shop.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
    assert!(outcome(&[&issued(&issuer, "box.example"), &root], &[&shop]).contains(OTHER_NAMES));
}

#[test]
fn a_chain_from_a_public_ca_or_without_its_root_accepts_only_renewals_with_the_same_key() {
    let mut subject = DistinguishedName::new();
    for (kind, text) in [
        (DnType::CountryName, "US"),
        (DnType::OrganizationName, "Internet Security Research Group"),
        (DnType::CommonName, "ISRG Root X1"),
    ] {
        subject.push(kind, DnValue::PrintableString(text.try_into().unwrap()));
    }
    let without_root = authority("intermediate", Some(&authority("root", None).1));
    for (ca, issuer) in [authority_with(subject, None), without_root] {
        let key = KeyPair::generate().unwrap();
        let [own, renewed] =
            [2020, 2021].map(|from| issued_with(&issuer, "alice.example", &key, (from, 2200)));
        assert_eq!(outcome(&[&own, &ca], &[&renewed]), "accepted");
        assert!(outcome(&[&own, &ca], &[&issued(&issuer, "alice.example")]).contains("has a new key"));
    }
}

#[tokio::test]
async fn a_connection_that_refuses_a_certificate_from_the_files_ca_names_the_cause() {
    const SOON: Duration = Duration::from_secs(20);
    let ((root, issuer), key) = (authority("root", None), KeyPair::generate().unwrap());
    let shown = issued_with(&issuer, "other.embassy", &key, (2020, 2200));
    let tls = ServerTls::new(shown.pem().as_bytes(), key.serialize_pem().as_bytes(), None).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let _incoming = tls_incoming(listener, tls, ConnectionLimiter::new("test", 8, SOON), SOON);
    let chain = [issued(&issuer, "lnd.embassy").pem(), root.pem()].concat();
    let connector = TlsNet.listener(&EndpointConfig { address, tls_cert: CertificateSource::Log(chain) });
    let text = connector.connect().await.err().unwrap().to_string();
    assert!(text.contains(OTHER_NAMES) && text.contains("front-node join"), "{text}");
}
