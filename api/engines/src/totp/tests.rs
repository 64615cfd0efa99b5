use serde_json::{Value, json};
use strongroom_identity::totp as codes;
use strongroom_kit::{Failure, Operation, testing::TestMount};

#[test]
fn a_code_is_right_once() {
    let [app, server] = [(); 2].map(|()| TestMount::new(&crate::tables::TOTP));
    let write =
        |mount: &TestMount<'_>, path: &str, body: Value| mount.data(Operation::Write, path, body);
    let body = json!({"generate": true, "issuer": "Bank & Co", "account_name": "ann@bank"});
    let created = write(&server, "keys/ann@bank", body).unwrap();
    write(&app, "keys/bank", json!({"url": created["url"]})).unwrap();
    let shown = app.data(Operation::Read, "keys/bank", "{}").unwrap();
    assert_eq!(
        shown,
        server.data(Operation::Read, "keys/ann@bank", "{}").unwrap()
    );
    assert_eq!(
        (&shown["issuer"], &shown["account_name"]),
        (&json!("Bank & Co"), &json!("ann@bank"))
    );

    let code = app.data(Operation::Read, "code/bank", "{}").unwrap()["code"].clone();
    let check = |code: &Value| write(&server, "code/ann@bank", json!({ "code": code }));
    assert_eq!(check(&json!("000000")).unwrap()["valid"], code == "000000");
    assert_eq!(check(&code).unwrap()["valid"], true);
    let again = check(&code).unwrap_err();
    assert_eq!(
        again,
        Failure::bad_request("code already used; wait until the next time period")
    );
    let mut all = server.data.paths().into_iter();
    assert!(all.all(|(path, wrapped)| wrapped == path.starts_with("key/")));
}

#[test]
fn the_barcode_is_a_picture_of_the_url() {
    use base64::{Engine as _, prelude::BASE64_STANDARD};
    let png = codes::barcode("otpauth://totp/a:b?secret=GGGG", 100).unwrap();
    let png = BASE64_STANDARD.decode(png.reveal()).unwrap();
    let mut reader = png::Decoder::new(std::io::Cursor::new(png))
        .read_info()
        .unwrap();
    let mut image = vec![0; reader.output_buffer_size().unwrap()];
    let info = reader.next_frame(&mut image).unwrap();
    assert_eq!((info.width, info.height), (100, 100));
    // White around it, and the dark corner of the first square within.
    assert_eq!(image[0], 0xff);
    assert!(codes::barcode("otpauth://totp/a:b?secret=GGGG", 10).is_err());
}

#[test]
fn a_key_may_have_spare_bits_and_a_line_end() {
    let mount = TestMount::new(&crate::tables::TOTP);
    let write = |path: &str, body: Value| mount.data(Operation::Write, path, body).unwrap();
    write("keys/canonical", json!({"key": "JBSWY3DPEHPK3PXPAA"}));
    let code = mount.data(Operation::Read, "code/canonical", "{}").unwrap()["code"].take();
    for key in [
        json!({"key": "JBSWY3DPEHPK3PXPAB"}),
        json!({"key": "jbswy3dpehpk3pxpad======\r\n"}),
        json!({"url": "otpauth://totp/a?secret=JBSWY3DPEHPK3PXPAB&digits=6\n"}),
    ] {
        write("keys/k", key);
        let line = format!("{}\n", code.as_str().unwrap());
        assert_eq!(write("code/k", json!({"code": line}))["valid"], true);
    }
}
