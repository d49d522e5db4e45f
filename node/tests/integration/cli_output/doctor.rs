use super::server::Server;
use super::{connecting, run};
use serde_json::Value;

#[tokio::test]
async fn doctor_reports_an_unreachable_address_and_marks_skipped_checks_as_unchecked() {
    let server = Server::start().await;
    let free = crate::ports::free(1).unwrap()[0].to_string();
    let (cert, macaroon) = (&server.files.api_cert, &server.files.admin_macaroon);
    // This server has no data directory, so it cannot report a disk.
    for (rpc, code, result) in
        [(free.clone(), 4, "critical"), (format!("{free},{}", server.address), 3, "warning")]
    {
        let output = run(connecting(&rpc, cert, macaroon, &["doctor", "--json"])).await;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(code), "{report}");
        assert_eq!(report["result"], result);
        assert_eq!(report["findings"][0]["name"], "MuxApiUnreachable");
        assert!(report["findings"][0]["summary"].as_str().unwrap().contains(&free), "{report}");
        assert_eq!(report["checks"]["disks"], "unchecked");
    }
}
