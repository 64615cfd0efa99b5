"""Steps that the tests of the task pages share."""

from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from servers import wait_for

MARKUP = "<img src=x id=planted>"


def mount(server, kind, path):
    """Enables a secrets engine, or an auth method if the path begins with `auth/`. Returns the address of its task pages."""
    server.write(f"sys/{path}" if path.startswith("auth/") else f"sys/mounts/{path}", type=kind)
    return f"/ui/tasks/{path}"


def status(server, method, path, **body):
    return server.http(method, f"/v1/{path}", json=body or None, headers={"X-Vault-Token": server.token}).status_code


def submit(browser):
    return browser.press("", "main form[method=post] button.primary")


def confirm(browser):
    return browser.press("", "main form button.danger")


def error(browser):
    return browser.one("[role=alert]").text


def tick(browser, label):
    """Toggles the checkbox whose label begins with this text."""
    return browser.press(label, "label.checkbox span")


def reveal(browser, label):
    """Opens a masked value, and checks that it was not visible before."""
    before = browser.text
    browser.press(f"Show {label}", "summary")
    value = browser.js("return [...document.querySelectorAll('.secret-mask[open] code')].pop().textContent")
    assert value and value not in before
    return value


def download(browser, label):
    """The name and text of the file that this button saves."""
    with TemporaryDirectory() as folder:
        file = save_download(browser, next(button for button in browser.all("main button") if button.text == label), Path(folder))
        return file.name, file.read_text()


def save_download(browser, button, folder):
    """Clicks the button, and returns the complete file in `folder`, which must be empty."""

    def is_complete():
        # Chromium reserves the name with an empty file, and later renames the partial download to it.
        with suppress(FileNotFoundError, ValueError):
            [file] = folder.iterdir()
            return not file.name.startswith(".") and file.suffix != ".crdownload" and file.stat().st_size

    browser.cdp("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(folder))
    button.click()
    wait_for(is_complete)
    [file] = folder.iterdir()
    return file
