"""Drives the console in headless Chromium."""

import os
import shutil

from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.chrome.webdriver import WebDriver
from selenium.webdriver.common.by import By

from support.monitoring import wait_until

WIDE, NARROW = 1280, 360
CUT_ELEMENTS = """
    const isCut = (element) => element.scrollWidth > element.clientWidth;
    const boxes = [...document.querySelectorAll(".card, .scroll, .tiles dd")];
    return boxes.filter(isCut).map((element) => element.innerText);
"""


def start() -> WebDriver:
    options = Options()
    options.binary_location = shutil.which("chromium") or "chromium"
    flags = "headless disable-gpu disable-quic no-first-run no-proxy-server disable-sync hide-scrollbars"
    for flag in [*flags.split(), "disable-background-networking", "disable-component-update"]:
        options.add_argument(f"--{flag}")
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        options.add_argument("--no-sandbox")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    # The tests' own authority signs the certificates.
    options.accept_insecure_certs = True
    browser = WebDriver(options, Service(shutil.which("chromedriver")))
    resize(browser, WIDE)
    return browser


def resize(browser: WebDriver, width: int) -> None:
    metrics = {"width": width, "height": 860, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)


def texts(browser: WebDriver, selector: str) -> list[str]:
    script = "return [...document.querySelectorAll(arguments[0])].map(element => element.textContent)"
    found: list[str] = browser.execute_script(script, selector)
    return found


def click(browser: WebDriver, selector: str) -> None:
    browser.find_element(By.CSS_SELECTOR, selector).click()


def follow(browser: WebDriver, selector: str) -> None:
    """Clicks an element, and waits for the page that it leads to."""
    before = browser.current_url
    click(browser, selector)
    wait_until(lambda: browser.current_url != before and texts(browser, "footer"))


def fill(browser: WebDriver, form: str, **fields: str) -> None:
    for name, text in fields.items():
        field = browser.find_element(By.CSS_SELECTOR, f"{form} [name={name}]")
        if field.tag_name != "select":
            field.clear()
        field.send_keys(text)


def effect(browser: WebDriver) -> str:
    """Waits for what the open dialog says that it will do, or for why it cannot."""
    wait_until(lambda: texts(browser, "dialog[open] .effect") != ["Counting the messages…"])
    return texts(browser, "dialog[open] .effect")[0]


def submit(browser: WebDriver) -> None:
    effect(browser)
    click(browser, "dialog[open] [type=submit]")


def outcome(browser: WebDriver) -> str:
    """Waits for the result of the dialog that was submitted, and returns the notice of its success or its error."""
    wait_until(lambda: not texts(browser, "dialog[aria-busy=true]"))
    return "".join(texts(browser, "dialog[open] .error, #done"))


def confirm(browser: WebDriver) -> str:
    submit(browser)
    return outcome(browser)


def check_page(browser: WebDriver, name: str) -> None:
    """Checks that the page is styled, fits a wide and a narrow window uncut, and has loaded and logged nothing else."""
    for width in [NARROW, WIDE]:
        resize(browser, width)
        if directory := os.environ.get("SCREENSHOTS"):
            assert browser.save_screenshot(f"{directory}/{name}-{width}.png")
        assert browser.execute_script("return document.documentElement.scrollWidth") <= width
        assert browser.execute_script(CUT_ELEMENTS) == []
    assert browser.get_log("browser") == []
    script = "return performance.getEntriesByType('resource').map(entry => entry.initiatorType)"
    assert set(browser.execute_script(script)) <= {"xmlhttprequest"}
    assert browser.find_element(By.TAG_NAME, "header").value_of_css_property("display") == "flex"
    assert texts(browser, "main :is(script, img, style, iframe)") == []
