//! Checks that `src/generated` matches the .proto files, and rewrites it if `MUX_WRITE_PROTO` is set. The code is checked
//! in so that a build needs no generator.

use prost::Message as _;
use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use tonic_prost_build::Builder;

const FILES: &[&str] = &[
    "lnmux/lnmux.proto",
    "mux/v1/mux.proto",
    "mux/v1/webhook.proto",
    "mux/v1/firewall.proto",
    "mux/v1/hints.proto",
    "mux/v1/join.proto",
    "mux/v1/definition.proto",
    "mux/v1/console.proto",
    "mux/v1/sending.proto",
    "mux/v1/books.proto",
    "mux/v1/certificate.proto",
    "mux/v1/clock.proto",
    "mux/v1/credential_key.proto",
    "mux/v1/address.proto",
    "mux/v1/application.proto",
    "mux/v1/ledger.proto",
    "mux/v1/decommission.proto",
    "mux/v1/offer.proto",
    "mux/v1/recovery.proto",
    "mux/v1/search.proto",
    "mux/raft/v1/raft.proto",
    "mux/raft/v1/relay.proto",
    "mux/proxy/v1/proxy.proto",
    "mux/proxy/v1/onion_messages.proto",
    "lndsim/v1/control.proto",
];

/// The files with LND's services. They import the other files in `lnd/`.
const LND_FILES: &[&str] = &[
    "lnd/lightning.proto",
    "lnd/stateservice.proto",
    "lnd/invoices.proto",
    "lnd/version.proto",
    "lnd/chainnotifier.proto",
    "lnd/chainkit.proto",
    "lnd/router.proto",
    "lnd/walletkit.proto",
    "lnd/signer.proto",
];

fn generator(out: &Path) -> std::io::Result<Builder> {
    fs::create_dir_all(out)?;
    Ok(tonic_prost_build::configure().bytes(".").out_dir(out))
}

fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    let mut own = protox::compile(FILES, ["."])?;
    generator(out)?.compile_fds(own.clone())?;
    own.file.retain(|file| !file.name().starts_with("lnd/"));
    fs::write(out.join("descriptors.bin"), own.encode_to_vec())?;

    // This replaces the code for the few files of LND that ours import. Replicas and the simulated LND each implement
    // only a part of LND's methods.
    let lnd = protox::compile(LND_FILES, ["."])?;
    fs::write(out.join("lnd_descriptors.bin"), lnd.encode_to_vec())?;
    generator(out)?.generate_default_stubs(true).compile_fds(lnd)?;

    for (path, code) in files_in(out)? {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let code = String::from_utf8(code)?;
            let code = rewrite_blocks(&code, "            self.inner\n", "\n        }\n", shared_client);
            let code = rewrite_blocks(
                &code,
                "\" => {\n                    #[allow",
                "\n                }\n",
                shared_server,
            );
            fs::write(out.join(path), code)?;
        }
    }
    Ok(())
}

/// Replaces the text from each `start` to the next `end`, if `rewrite` returns a replacement.
fn rewrite_blocks(mut code: &str, start: &str, end: &str, rewrite: fn(&str) -> Option<String>) -> String {
    let mut rewritten = String::new();
    while let Some(at) = code.find(start) {
        let (before, rest) = code.split_at(at);
        let (block, after) = rest.split_at(rest.find(end).unwrap());
        rewritten.extend([before, rewrite(block).as_deref().unwrap_or(block)]);
        code = after;
    }
    rewritten + code
}

/// Makes the body of a client's unary method use `src/rpc.rs`.
fn shared_client(body: &str) -> Option<String> {
    let (_, rest) = body.split_once("let codec = tonic_prost::ProstCodec::default();\n")?;
    let preparation = rest.strip_suffix("self.inner.unary(req, path, codec).await")?;
    Some(format!(
        "{preparation}let req = req.map(crate::rpc::encode);
            crate::rpc::decode_response(crate::rpc::call_unary(&mut self.inner, req, path).await?)"
    ))
}

/// Makes a server's match arm for a method with one request message use `src/rpc.rs`.
fn shared_server(arm: &str) -> Option<String> {
    let kind =
        ["unary", "server_streaming"].into_iter().find(|kind| arm.contains(&format!("grpc.{kind}(")))?;
    let (method, _) = arm.split_once("<T as ")?.1.split_once(">::")?.1.split_once('(')?;
    Some(format!(
        "\" => {{
                    let encodings = [self.accept_compression_encodings, self.send_compression_encodings];
                    let limits = [self.max_decoding_message_size, self.max_encoding_message_size];
                    crate::rpc::IncomingCall::new(req, encodings, limits)
                        .{kind}(&self.inner, |service, request| T::{method}(service, request))"
    ))
}

fn files_in(root: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>, Box<dyn Error>> {
    let (mut files, mut paths) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                paths.push(entry?.path());
            }
        } else {
            files.insert(path.strip_prefix(root)?.to_owned(), fs::read(&path)?);
        }
    }
    Ok(files)
}

#[test]
fn the_generated_code_is_current() {
    let (checked_in, fresh) = (Path::new("src/generated"), tempfile::tempdir().unwrap());
    // This comes first, so that an invalid .proto file does not delete the code that this test needs to compile.
    generate(fresh.path()).unwrap();
    if std::env::var_os("MUX_WRITE_PROTO").is_some() {
        fs::remove_dir_all(checked_in).unwrap();
        generate(checked_in).unwrap();
    }
    assert!(
        files_in(checked_in).unwrap() == files_in(fresh.path()).unwrap(),
        "proto/src/generated is outdated; run: MUX_WRITE_PROTO=1 cargo test -p mux-proto --test generated"
    );
}
