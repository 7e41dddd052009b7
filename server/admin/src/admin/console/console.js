// Refreshes a page, follows a topic, and sends the forms of dialogs. It never turns text into markup.

const REFRESH_MS = 5000;
const FOLLOW_MS = 1000;
const TYPING_MS = 250;
const TIMEOUT_MS = 60000;
/** A repeated request pauses this many times as long as it took, so that open pages cannot occupy a slow server. */
const PAUSE_FACTOR = 5;
const MAX_FOLLOWED_MESSAGES = 200;

/**
 * Returns the first element that matches `selector`, and throws unless it is of `type`.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 * @param {ParentNode} parent
 */
function find(selector, type, parent = document) {
  const element = parent.querySelector(selector);
  if (!(element instanceof type)) throw new Error(`the page has no ${selector}`);
  return element;
}

/**
 * Shows `text` in a notice, or hides the notice if `text` is empty.
 * @param {string} id
 * @param {string} text
 */
function notify(id, text) {
  const notice = find(`#${id}`, HTMLElement);
  notice.textContent = text;
  notice.hidden = !text;
}

/** Keeps the notices, which stick to the top of the window, from covering the focused element. */
function makeRoomForNotices() {
  const notices = find("#notices", HTMLElement).getBoundingClientRect();
  document.documentElement.style.setProperty("--notices-height", `${notices.height}px`);

  // The user may have scrolled away from the focus, and must then not be taken back.
  const focused = document.querySelector("main :focus:not(dialog *)");
  const box = focused?.getBoundingClientRect();
  if (box && box.top < notices.bottom && box.bottom > notices.top) focused?.scrollIntoView({ block: "start" });
}

/**
 * Returns `start`, and then the elements that can take the focus in its place, nearest first.
 * @param {Element | null} start
 */
function surroundings(start) {
  const elements = [];
  for (let element = start; element; element = element.parentElement) {
    elements.push(element);
    // Only a whole item stands in for another. The next button of a bar would do something else.
    if (!element.matches("section, article, tbody, tr")) continue;

    for (let next = element.nextElementSibling; next; next = next.nextElementSibling) elements.push(next);
    for (let last = element.previousElementSibling; last; last = last.previousElementSibling) elements.push(last);
  }
  return elements;
}

/**
 * Focuses the first of `elements` that is still in the page, if the focus has been lost.
 * @param {Element[]} elements
 */
function restoreFocus(elements) {
  const element = elements.find(({ isConnected }) => isConnected);
  if (!(element instanceof HTMLElement) || element === document.body) return;
  if (document.activeElement !== document.body && document.activeElement?.checkVisibility()) return;

  if (element.tabIndex < 0) element.tabIndex = -1;
  element.focus({ preventScroll: true });
  makeRoomForNotices();
}

/**
 * Performs a `change` of the page. An element loses the focus when it is moved, and passes it on when it is removed.
 * @param {() => void} change
 */
function keepFocusDuring(change) {
  const elements = surroundings(document.activeElement);
  change();
  restoreFocus(elements);
}

/** @param {unknown} error */
const describe = (error) => (error instanceof Error ? error.message : String(error));

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const randomNumber = () => crypto.getRandomValues(new BigUint64Array(1)).join();

/** The failure of a request that the server may have performed nevertheless. */
class UnknownResult extends Error {}

/**
 * Sends a request, and rejects with the server's reason if it fails. Unlike `fetch`, this parses a page without a
 * string that the content security policy would have to trust.
 * @param {string} method
 * @param {string} url
 * @param {string} [body] JSON.
 * @returns {Promise<XMLHttpRequest>}
 */
function send(method, url, body) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open(method, url);
    request.timeout = TIMEOUT_MS;
    request.setRequestHeader("X-Folio-Console", "1");
    // This lets the server recognize a request that the browser repeats by itself.
    if (method !== "GET") request.setRequestHeader("X-Folio-Action", randomNumber());
    if (body) request.setRequestHeader("Content-Type", "application/json");

    // Pages and the REST producer share this function, so the response's headers decide how it is parsed.
    request.onreadystatechange = () => {
      if (request.readyState !== request.HEADERS_RECEIVED) return;
      const isPage = request.getResponseHeader("Content-Type")?.startsWith("text/html");
      request.responseType = isPage ? "document" : "json";
    };

    request.onload = () => {
      if (request.status < 300) return resolve(request);

      const { response } = request;
      const reason = response instanceof Document ? response.querySelector("#problem")?.textContent : response?.reason;

      // The REST producer responds with 503 only before it has sent a message.
      const isRefusal = request.status < 500 || (request.status === 503 && Boolean(response?.reason));
      reject(new (isRefusal ? Error : UnknownResult)(reason ?? `status ${request.status}`));
    };
    request.onerror = request.ontimeout = () =>
      reject(new UnknownResult("the server did not respond, or the topic has moved to another broker"));

    request.send(body);
  });
}

/** @param {string} url @returns {Promise<Document>} */
const loadPage = async (url) => (await send("GET", url)).response;

/**
 * Returns what identifies `node` among its siblings. Siblings with equal keys are matched in order.
 * @param {ChildNode} node
 */
function keyOf(node) {
  if (!(node instanceof HTMLElement)) return node.nodeName;
  return JSON.stringify([node.nodeName, node.id, node.dataset.key, node.dataset.path, node.getAttribute("href")]);
}

/**
 * Makes `old` equal to `fresh` in place, so that scrolling, selections and typed text remain, and a control keeps its
 * target.
 * @param {ChildNode} old
 * @param {ChildNode} fresh
 */
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element && fresh instanceof Element)) return old.replaceWith(fresh);

  for (const name of old.getAttributeNames()) {
    // An element that `restoreFocus` has chosen needs its `tabindex` to keep the focus.
    if (!fresh.hasAttribute(name) && name !== "tabindex") old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) old.setAttribute(name, value);

  const unmatched = Map.groupBy(old.childNodes, keyOf);
  const pairs = [...fresh.childNodes].map((child) => ({ child, match: unmatched.get(keyOf(child))?.shift() }));
  for (const child of [...unmatched.values()].flat()) child.remove();

  let next = old.firstChild;
  for (const { child, match } of pairs) {
    if (next && match === next) next = next.nextSibling;
    else old.insertBefore(match ?? child, next);
    if (match) patch(match, child);
  }
}

/**
 * Repeats `action` while the page is visible. A slow server gets longer pauses.
 * @param {() => Promise<void>} action
 * @param {number} pauseMs
 */
async function repeat(action, pauseMs) {
  let elapsedMs = 0;
  for (;;) {
    const backoffMs = Math.min(PAUSE_FACTOR * elapsedMs, TIMEOUT_MS);
    await sleep(Math.max(pauseMs, backoffMs));
    if (document.hidden) continue;

    const start = performance.now();
    await action();
    elapsedMs = performance.now() - start;
  }
}

async function refresh() {
  const page = await loadPage(location.href);
  keepFocusDuring(() => patch(find("#live", Element), find("#live", Element, page)));
}

/** Loads the messages that were published since the last load, and adds them to the top of the list. */
async function prependNewMessages() {
  const list = find("#messages", HTMLElement);
  const fresh = find("#messages", HTMLElement, await loadPage(list.dataset.tail ?? ""));
  list.dataset.tail = fresh.dataset.tail;
  if (!fresh.children.length) return;

  list.prepend(...fresh.children);
  find("#count", Element).textContent = "Newest first.";

  for (const child of [...list.children].slice(MAX_FOLLOWED_MESSAGES)) {
    keepFocusDuring(() => {
      child.remove();
      // The link to the next page would skip the messages that were removed.
      document.querySelector("#messages + nav")?.remove();
    });
  }
}

let latestUpdate = Promise.resolve();

/** Queues an update of the page. Concurrent ones could show older figures last, or a message twice. */
function update() {
  latestUpdate = latestUpdate.then(async () => {
    try {
      if (document.querySelector("[data-tail]")) await prependNewMessages();
      else if (document.querySelector("#live")) await refresh();
      notify("stale", "");
    } catch (error) {
      notify("stale", `This page is out of date: ${describe(error)}.`);
    }
  });
  return latestUpdate;
}

/**
 * Parses one `name=value` from each line that is not blank.
 * @param {string} text
 */
function parseProperties(text) {
  const pairs = new Map();
  for (const line of text.split(/\r?\n/)) {
    if (!line.trim()) continue;

    const separator = line.indexOf("=");
    if (separator < 1) throw new Error(`The property "${line}" must have the form name=value.`);

    const name = line.slice(0, separator).trim();
    if (pairs.has(name)) throw new Error(`The property "${name}" is given twice.`);
    pairs.set(name, line.slice(separator + 1).trim());
  }
  return Object.fromEntries(pairs);
}

/**
 * Publishes the message in `fields`, and returns the confirmation.
 * @param {URLSearchParams} fields
 */
async function publish(fields) {
  const properties = parseProperties(fields.get("properties") ?? "");
  const message = { payload: fields.get("payload"), key: fields.get("key") || undefined, properties };
  const { response } = await send("POST", fields.get("producer") ?? "", JSON.stringify({ messages: [message] }));

  // The status is 200 even if the message was not confirmed.
  const [result] = response.messagePublishResults;
  if (result.errorCode) throw new UnknownResult(result.errorMsg);
  return `Published the message ${result.messageId}.`;
}

/** A dialog, from when it is opened for a target until it is closed. */
class Dialog {
  /** Counts the previews, so that only the latest is shown. */
  #previews = 0;
  /** Identifies the previewed messages. The server skips no others. */
  #previewed = "";

  /** @param {HTMLElement} button */
  constructor(button) {
    const { dialog: id = "", target = "", path = "" } = button.dataset;
    // A refresh can remove the button while the dialog is open.
    this.surroundings = surroundings(button);
    this.path = path;
    this.isPublish = id === "publish";
    this.dialog = find(`#${id}`, HTMLDialogElement);
    this.form = find("form", HTMLFormElement, this.dialog);
    this.effect = find(".effect", Element, this.form);
    this.error = find(".error", Element, this.form);
    this.submit = find("[type=submit]", HTMLButtonElement, this.form);
    find(".target", Element, this.form).textContent = target;
  }

  open() {
    // The last message stays, so that it can be edited and published again. A choice such as "Force" must not stay.
    if (!this.isPublish) this.form.reset();
    this.error.textContent = "";

    find(".cancel", HTMLElement, this.form).onclick = () => this.dialog.close();
    this.dialog.onclose = () => {
      // A browser may close a dialog despite `closedby`.
      if (this.form.inert) return this.dialog.showModal();
      if (this.dialog.open) return;

      this.#previews++;
      restoreFocus(this.surroundings);
      makeRoomForNotices();
    };
    this.form.oninput = ({ target }) => this.#edit(target);
    this.form.onsubmit = (event) => {
      event.preventDefault();
      if (this.dialog.open && !this.form.inert) void this.#confirm();
    };

    this.dialog.showModal();
    void this.#preview(0);
  }

  #fields() {
    const fields = new URLSearchParams({ previewed: this.#previewed });
    for (const [name, value] of new FormData(this.form)) fields.set(name, String(value));
    return fields;
  }

  /** @param {EventTarget | null} input */
  #edit(input) {
    this.error.textContent = "";
    if (this.isPublish || !(input instanceof HTMLInputElement) || input.type === "checkbox") return;

    // Typing into the field of a choice selects that choice.
    const choice = input.closest(".choice")?.querySelector("[type=radio]");
    if (choice instanceof HTMLInputElement) choice.checked = true;

    this.#previewed = "";
    void this.#preview(TYPING_MS);
  }

  /**
   * Shows what the action would do. Only then can a destructive action be confirmed.
   * @param {number} delayMs
   */
  async #preview(delayMs) {
    const number = ++this.#previews;
    this.submit.disabled = !this.isPublish;
    this.effect.classList.remove("bad");
    this.effect.textContent = this.isPublish ? "" : "Counting the messages…";

    await sleep(delayMs);
    if (number !== this.#previews) return;
    const url = this.isPublish ? this.path : `${this.path}?${this.#fields()}`;
    const outcome = await loadPage(url).then((page) => find("#outcome", HTMLElement, page)).catch(describe);
    if (number !== this.#previews) return;

    if (typeof outcome === "string") {
      this.effect.classList.add("bad");
      this.effect.textContent = outcome;
      // Messages that were previewed before can be skipped again without harm.
      if (this.#previewed) this.submit.disabled = false;
    } else {
      this.effect.textContent = outcome.textContent;
      this.#previewed = outcome.dataset.previewed ?? "";
      this.submit.disabled = false;
    }
  }

  /** Sends the request, and returns its confirmation. */
  async #perform() {
    if (this.isPublish) return publish(this.#fields());

    const { response } = await send(this.form.dataset.method ?? "", `${this.path}?${this.#fields()}`);
    if (this.dialog.id === "delete-topic") {
      // An update that is still in progress would report that the topic is missing.
      await latestUpdate;
      const main = find("main", Element, response);
      find("main", Element).replaceWith(main);
      restoreFocus([main.querySelector("a") ?? main]);
      return find("#outcome", Element).textContent;
    }
    return find("#outcome", Element, response).textContent;
  }

  /** @param {boolean} isSent Whether a request is in progress, which closing the dialog would not cancel. */
  #setSent(isSent) {
    this.form.inert = isSent;
    this.dialog.ariaBusy = String(isSent);
    this.dialog.setAttribute("closedby", isSent ? "none" : "closerequest");
  }

  async #confirm() {
    this.error.textContent = "";
    notify("done", "");
    this.#setSent(true);
    try {
      notify("done", await this.#perform());
      this.#setSent(false);
      this.dialog.close();
    } catch (cause) {
      this.#setSent(false);
      find(".cancel", HTMLElement, this.form).focus();

      if (cause instanceof UnknownResult) {
        this.error.textContent = `This may have happened, or not: ${cause.message}. Check before you try again.`;
      } else {
        this.error.textContent = `${this.isPublish ? "Not published. " : ""}${describe(cause)}`;
        this.#previewed = "";
      }
      if (this.isPublish) this.effect.textContent = "";
      else void this.#preview(0);
    }
    await update();
  }
}

// One listener on the document also serves the buttons that a refresh adds.
document.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLElement && target.dataset.dialog) new Dialog(target).open();
});

new ResizeObserver(makeRoomForNotices).observe(find("#notices", Element));

if (document.querySelector("#live")) void repeat(update, REFRESH_MS);

// A page that the browser has kept in memory still has the text of the search that led away from it.
addEventListener("pageshow", ({ persisted }) => {
  if (persisted) /** @type {HTMLFormElement?} */ (document.querySelector("#search, #filter"))?.reset();
});

const followButton = document.querySelector("#follow");
if (followButton) {
  const isFollowing = () => followButton.getAttribute("aria-pressed") === "true";
  followButton.addEventListener("click", () => followButton.setAttribute("aria-pressed", String(!isFollowing())));
  void repeat(async () => (isFollowing() ? update() : undefined), FOLLOW_MS);
}
