"""The task pages of transit: keys, versions, and operations on text."""

from base64 import b64decode, b64encode

from tasks import MARKUP, confirm, error, mount, reveal, status, submit, tick


def encoded(text):
    return b64encode(text.encode()).decode()


def test_encrypt_and_decrypt_text(admin, server):
    page = mount(server, "transit", "texts")
    submit(admin.go(page).press("Create key").fill(name="orders"))
    assert admin.texts(".page-header .button") == ["Encrypt", "Decrypt", "Rotate", "Edit", "Delete"]
    # `password` is also valid base64.
    for text in ("password", f"\n card 4711 € {MARKUP}\n"):
        ciphertext = submit(admin.go(f"{page}/keys/orders").press("Encrypt").fill(plaintext=text)).fact("Ciphertext")
        assert b64decode(server.write("texts/decrypt/orders", ciphertext=ciphertext)["data"]["plaintext"]).decode() == text
        submit(admin.press("Back to the key").press("Decrypt").fill(ciphertext=ciphertext))
        assert reveal(admin, "plaintext") == text and not admin.all("#planted")
    binary = server.write("texts/encrypt/orders", plaintext="/wAB")["data"]["ciphertext"]
    assert error(submit(admin.press("Decrypt another").fill(ciphertext="vault:v1:AAAA")))
    assert reveal(submit(admin.fill(ciphertext=binary)), "plaintext") == "/wAB" and "in base64" in admin.text
    assert server.form(f"{page}/keys/typo?do=encrypt", {"plaintext": "x"}, cookies=admin.cookies).status_code == 404
    assert status(server, "GET", "texts/keys/typo") == 404


def test_sign_and_verify_with_a_derived_key(admin, server):
    admin.go(mount(server, "transit", "signatures")).press("Create key").fill(name="releases", type="ed25519").press("More options")
    submit(tick(admin, "Derive"))
    assert "Encrypt" not in admin.texts(".page-header .button")
    signature = submit(admin.press("Sign").fill(input="v1.0", context="shop")).fact("Signature")
    assert server.write("signatures/verify/releases", input=encoded("v1.0"), context=encoded("shop"), signature=signature)["data"]["valid"]
    assert "is valid" in submit(admin.press("Back to the key").press("Verify").fill(input="v1.0", context="shop", signature=signature)).text
    assert "not valid" in error(submit(admin.press("Verify another").fill(input="v1.1", context="shop", signature=signature)))


def test_rotate_edit_and_delete_a_key(admin, server):
    page = mount(server, "transit", "versions")
    server.write("versions/keys/k", exportable=True)
    assert "already exists" in error(submit(admin.go(page).press("Create key").fill(name="k")))
    admin.go(page).press("k", "td a").press("Rotate")
    assert server.read("versions/keys/k")["latest_version"] == 1
    assert confirm(admin).texts("td:first-child") == ["2", "1"]
    before = server.read("versions/keys/k")
    submit(admin.press("Edit").fill(auto_rotate_period="720"))
    assert server.read("versions/keys/k") == {**before, "auto_rotate_period": 720 * 3600} and admin.fact("Automatic rotation period") == "30 days"
    submit(admin.press("Edit").fill(min_decryption_version="2", auto_rotate_period="0"))
    assert [server.read("versions/keys/k")[name] for name in ("min_decryption_version", "auto_rotate_period")] == [2, 0]
    assert error(confirm(admin.press("Delete")))
    confirm(submit(tick(admin.press("Cancel").press("Edit"), "Allow deletion")).press("Delete"))
    assert status(server, "GET", "versions/keys/k") == 404


def test_a_user_who_can_only_encrypt(browser, server):
    mount(server, "transit", "narrow")
    server.write("narrow/keys/k")
    browser.log_in(server.token_for("encrypter", {"narrow/encrypt/k": "update"})).press("narrow/").fill(open="k").press("Open")
    assert browser.texts("main .button") == ["Encrypt"]
    assert submit(browser.press("Encrypt").fill(plaintext="x")).fact("Ciphertext").startswith("vault:v1:")


def test_a_long_listing_has_pages_and_a_search(admin, server):
    page = mount(server, "transit", "many")
    names = [f"key-{number:02}" for number in range(52)]
    for name in names:
        server.write(f"many/keys/{name}")
    assert admin.go(page).texts("td a") == names[:50]
    assert admin.press("Next page").texts("td a") == names[50:]
    assert admin.fill(find="Y-07").press("Search").texts("td a") == ["key-07"]
