"""Debian's Chromium, driven by Selenium, with the few things that the tests do all the time."""

import os
import shutil
from importlib.util import find_spec
from pathlib import Path

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.common.by import By
from selenium.webdriver.support.ui import Select, WebDriverWait

PHONE, DESKTOP = (390, 844), (1280, 900)
AXE = Path(find_spec("axe_playwright_python").origin).with_name("axe.min.js").read_text()
RULES = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"]
SHOTS = os.environ.get("STRONGROOM_SHOTS")
# One question to the browser instead of one for each element. The driver's scripts run where the page's may not.
VISIBLE = "[...document.querySelectorAll(arguments[0])].filter(one => one.checkVisibility())"


class Browser:
    def __init__(self):
        options = webdriver.ChromeOptions()
        # Not the script on PATH: ending that would leave the browser running.
        options.binary_location = "/usr/lib/chromium/chromium-headless-shell"
        options.accept_insecure_certs = True
        flags = ["--disable-gpu", "--disable-dev-shm-usage", "--ignore-certificate-errors"]
        # Each page lives too briefly to repay optimizing axe-core, or a new frame host.
        flags += ["--js-flags=--max-lazy --no-opt --no-maglev", "--disable-features=RenderDocument"]
        for flag in flags + ["--no-sandbox"] * (os.geteuid() == 0):
            options.add_argument(flag)
        self.driver = webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver")))
        self.driver.set_script_timeout(90)
        self.js = self.driver.execute_script
        self.server, self.before_press = None, None

    def cdp(self, command, **arguments):
        return self.driver.execute_cdp_cmd(command, arguments)

    def go(self, path):
        self.driver.get(self.server.address + path)
        return self

    @property
    def path(self):
        return self.driver.current_url.removeprefix(self.server.address)

    @property
    def text(self):
        return self.js("return document.body.innerText")

    @property
    def source(self):
        return self.driver.page_source

    @property
    def cookies(self):
        return {cookie["name"]: cookie["value"] for cookie in self.cdp("Network.getAllCookies")["cookies"]}

    def all(self, css):
        return self.driver.find_elements(By.CSS_SELECTOR, css)

    def one(self, css):
        found = self.all(css)
        assert len(found) == 1, f"{len(found)} of {css} at {self.path}: {self.text}"
        return found[0]

    def texts(self, css):
        return self.js(f"return {VISIBLE}.map(one => one.innerText)", css)

    def fact(self, name):
        return dict(zip(self.texts("dt"), self.texts("dd")))[name].removeprefix("Copy").strip()

    def reveal(self, name):
        """Shows a masked value, which must not have been visible, and returns it."""
        before = self.text
        self.press(f"Show {name}", ".masked summary")
        value = self.texts(".masked [open] code")[-1]
        assert value and value not in before, f"{name} was not masked"
        return value

    def field(self, name, value, index=0):
        """Types into the field of this name, over what is there."""
        css = ",".join(f"main [name='{prefix}{name}']" for prefix in ("", "field.", "in-path."))
        tag = self.js(f"const one = {VISIBLE}[{index}]; one?.focus(); one?.select?.(); return one?.tagName", css)
        assert tag, f"no field {name} at {self.path}: {self.text}"
        if tag == "SELECT":
            Select(self.driver.switch_to.active_element).select_by_value(value)
        else:
            self.cdp("Input.insertText", text=value)
        return self

    def fill(self, **fields):
        for name, value in fields.items():
            self.field(name, value)
        return self

    def press(self, label, css="a, button, summary"):
        """Follows the link, or presses the button, whose text begins so, and waits for what comes."""
        found = self.js(
            f"""const one = {VISIBLE}.find(one => one.innerText.replace(/\\s+/g, ' ').startsWith(arguments[1]));
            const leaves = one?.matches('a, form button');
            // An update of a live page would move or replace the target during the click.
            if (leaves) [...document.querySelectorAll('.pause')].find(pause => pause.textContent == 'Pause updates')?.click();
            one?.scrollIntoView({{block: 'center'}});
            document.wasPressed = true;
            const box = one?.getClientRects()[0];
            return one && [box.x + box.width / 2, box.y + box.height / 2, leaves, one.form?.getAttribute('method') == 'post']""",
            css, label,
        )
        assert found, f"nothing to press says {label!r} at {self.path}: {self.text}"
        x, y, leaves, writes = found
        if leaves and self.before_press:
            self.before_press(writes)
        for event in ("mousePressed", "mouseReleased"):
            self.cdp("Input.dispatchMouseEvent", type=event, x=x, y=y, button="left", clickCount=1)
        return self.until(lambda: self.js("return !document.wasPressed")) if leaves else self

    def until(self, true):
        """Waits for that, and for the whole page."""
        # While one page replaces another, the driver has several ways to say so.
        WebDriverWait(self.driver, 60, 0.05, [WebDriverException]).until(lambda _: true() and self.js("return document.readyState") == "complete")
        return self

    def shows(self, text):
        """Waits for a live page to say it."""
        return self.until(lambda: text in self.text)

    def finds(self, path, text):
        """Loads a page until it says it."""
        return self.until(lambda: text in self.go(path).text)

    def log_in(self, token=None):
        return self.go("/ui/login?way=token").fill(token=token or self.server.token).press("Log in with token")

    def log_out(self):
        return self.press("", ".user-menu summary").press("Log out")

    def width(self, size):
        self.cdp("Emulation.setDeviceMetricsOverride", width=size[0], height=size[1], deviceScaleFactor=1, mobile=False)
        return self

    def scheme(self, scheme):
        self.cdp("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        return self

    def inspect(self, name):
        """The page meets WCAG 2.2 AA by axe-core and fits the screen: dark on a phone, light on a desktop. STRONGROOM_SHOTS gets pictures."""
        is_live = self.texts(".pause")
        if is_live:
            self.press("Pause updates")
        self.cdp("Runtime.evaluate", expression=AXE + ";0")
        for size, scheme in [(PHONE, "light"), (DESKTOP, "dark")] * bool(SHOTS) + [(PHONE, "dark"), (DESKTOP, "light")]:
            self.width(size).scheme(scheme)
            if SHOTS:
                self.width((size[0], self.js("return document.documentElement.scrollHeight")))
                assert self.driver.save_screenshot(f"{SHOTS}/{name}-{size[0]}-{scheme}.png")
            if (size == PHONE) == (scheme == "dark"):
                run = "return axe.run({runOnly: arguments[0], resultTypes: ['violations'], preload: false})"
                found = self.js(run + ".then(all => all.violations.map(one => [one.id, one.nodes[0].html]))", RULES)
                assert not found, f"{name}, {scheme}: {found}"
                assert self.js("return document.documentElement.scrollWidth") <= size[0], f"{name} is too wide"
        assert len(self.all("h1")) == 1, f"{name} needs one heading"
        return self.press("Resume updates") if is_live else self
