// Refreshes a page, follows a topic, and sends actions to the admin API. It never turns text into markup.

const REFRESH_MS = 5000;
const FOLLOW_MS = 1000;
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

/** @param {unknown} error */
const describe = (error) => (error instanceof Error ? error.message : String(error));

/** @param {unknown} error */
const reportStale = (error) => notify("stale", `This page is out of date: ${describe(error)}.`);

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
    if (body) request.setRequestHeader("Content-Type", "application/json");

    // Pages and the admin API share this function, so the response's headers decide how it is parsed.
    request.onreadystatechange = () => {
      if (request.readyState !== request.HEADERS_RECEIVED) return;
      const isPage = request.getResponseHeader("Content-Type")?.startsWith("text/html");
      request.responseType = isPage ? "document" : "json";
    };

    request.onload = () => {
      if (request.status < 300) return resolve(request);

      const { response } = request;
      const reason = response instanceof Document ? response.querySelector("#problem")?.textContent : response?.reason;
      reject(new Error(reason ?? `status ${request.status}`));
    };
    request.onerror = request.ontimeout = () =>
      reject(new Error("the server did not respond, or the topic has moved to another broker"));

    request.send(body);
  });
}

/** @param {string} url @returns {Promise<Document>} */
const loadPage = async (url) => (await send("GET", url)).response;

/**
 * Makes `old` equal to `fresh` in place, so that focus, scrolling, selections and typed text remain.
 * @param {ChildNode} old
 * @param {ChildNode} fresh
 */
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element && fresh instanceof Element) || old.tagName !== fresh.tagName) {
    return old.replaceWith(fresh);
  }

  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) old.setAttribute(name, value);

  // The lists are copied, because `childNodes` changes as its nodes are moved or removed.
  const oldChildren = [...old.childNodes];
  const freshChildren = [...fresh.childNodes];
  for (const [index, child] of oldChildren.entries()) {
    const freshChild = freshChildren[index];
    if (freshChild) patch(child, freshChild);
    else child.remove();
  }
  old.append(...freshChildren.slice(oldChildren.length));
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
    await new Promise((resolve) => setTimeout(resolve, Math.max(pauseMs, backoffMs)));
    if (document.hidden) continue;

    const start = performance.now();
    await action().then(() => notify("stale", ""), reportStale);
    elapsedMs = performance.now() - start;
  }
}

async function refresh() {
  const page = await loadPage(location.href);
  patch(find("#live", Element), find("#live", Element, page));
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
    child.remove();
    // The link to the next page would skip the messages that were removed.
    document.querySelector("#messages + nav")?.remove();
  }
}

let latestTailLoad = Promise.resolve();

/** Queues a load of new messages. Concurrent loads would start at the same place, and show a message twice. */
function showNewMessages() {
  latestTailLoad = latestTailLoad.then(prependNewMessages, prependNewMessages);
  return latestTailLoad;
}

/** @typedef {(name: string) => string} Field Returns the value of a dialog's field, or "". */
/** @typedef {(path: string, field: Field) => Promise<string>} Action Resolves to a confirmation for the user. */

/**
 * Parses a message ID as Pulsar's clients print it. Of a chunked message's two IDs, it takes the first.
 * @param {string} text
 * @param {string} ownPartition -1 if the page's topic is not a partition.
 */
function parseMessageId(text, ownPartition) {
  const pattern = /^\(?(\d+)[:,](\d+)(?:[:,](-?\d+)(?:[:,](-?\d+))?)?\)?$/;
  const [, ledger, entry, partition = "-1", batch = "-1"] = pattern.exec(text.replace(/\s|;.*/g, "")) ?? [];
  if (!ledger || !entry) throw new Error("Expected a message ID such as 3:17.");

  if (![partition, ownPartition].includes("-1") && partition !== ownPartition) {
    throw new Error(`This ID is that of a message in partition ${partition}.`);
  }

  // Ledger and entry IDs have 64 bits, which a `Number` would round.
  return { ledger: BigInt(ledger), entry: BigInt(entry), batch: Number(batch) };
}

/**
 * Parses one `name=value` from each line that is not blank.
 * @param {string} text
 */
function parseProperties(text) {
  const pairs = [];
  for (const line of text.split(/\r?\n/)) {
    if (!line.trim()) continue;

    const separator = line.indexOf("=");
    if (separator < 1) throw new Error(`The property "${line}" must have the form name=value.`);
    pairs.push([line.slice(0, separator).trim(), line.slice(separator + 1).trim()]);
  }
  return Object.fromEntries(pairs);
}

/**
 * The action of each dialog, by the dialog's ID.
 * @type {Record<string, Action>}
 */
const actions = {
  async publish(path, field) {
    const properties = parseProperties(field("properties"));
    const message = { payload: field("payload"), key: field("key") || undefined, properties };
    const { response } = await send("POST", path, JSON.stringify({ messages: [message] }));

    // The status is 200 even if the message was not stored.
    const [result] = response.messagePublishResults;
    if (result.errorCode) throw new Error(result.errorMsg);
    return `Published the message ${result.messageId}.`;
  },

  async skip(path, field) {
    const isAll = field("choice") === "all";
    if (!isAll && !field("count")) throw new Error("Enter the number of entries.");

    await send("POST", isAll ? `${path}/skip_all` : `${path}/skip/${Number(field("count"))}`);
    return "Skipped the messages.";
  },

  async reset(path, field) {
    // A position after the last message would acknowledge the whole backlog, so a mistake must not name one.
    if (field("choice") === "id") {
      const { ledger, entry, batch } = parseMessageId(field("id"), field("partition"));

      // Reading the entry fails if it does not exist.
      await send("GET", path.replace(/subscription\/[^/]*$/, `ledger/${ledger}/entry/${entry}`));
      // `JSON.stringify` does not accept a `BigInt`.
      await send("POST", `${path}/resetcursor`, `{"ledgerId":${ledger},"entryId":${entry},"batchIndex":${batch}}`);
    } else {
      const time = field("choice") === "time" ? Date.parse(`${field("time")}Z`) : 0;
      if (Number.isNaN(time)) throw new Error("Enter a date and a time.");
      if (time > Date.now()) throw new Error("In UTC, this time is in the future. To discard the backlog, use Skip.");

      await send("POST", `${path}/resetcursor/${time}`);
    }
    return "Reset the subscription.";
  },

  async "delete-subscription"(path, field) {
    await send("DELETE", `${path}?force=${Boolean(field("force"))}`);
    return "Deleted the subscription.";
  },

  async "delete-compacted"(path) {
    await send("DELETE", path);
    return "Deleted the compacted values.";
  },

  async "delete-topic"(path, field) {
    await send("DELETE", `${path}?force=${Boolean(field("force"))}`);
    location.assign("/");
    return "Deleted the topic.";
  },
};

/**
 * Opens the dialog of a button. The button's data is read at once, because a refresh may give it another target.
 * @param {HTMLElement} button
 */
function openDialog({ dataset: { dialog: id = "", target = "", path = "" } }) {
  const dialog = find(`#${id}`, HTMLDialogElement);
  const form = find("form", HTMLFormElement, dialog);
  const error = find(".error", Element, form);
  const submit = find("[type=submit]", HTMLButtonElement, form);

  // The last message stays, so that it can be edited and published again. A choice such as "Force" must not stay.
  if (id !== "publish") form.reset();
  find(".target", Element, form).textContent = target;
  error.textContent = "";
  notify("done", "");

  find(".cancel", HTMLElement, form).onclick = () => dialog.close();
  form.oninput = ({ target: input }) => {
    error.textContent = "";

    // Typing into the field of a choice selects that choice.
    const choice = input instanceof Element && input.closest(".choice")?.querySelector("[type=radio]");
    if (choice instanceof HTMLInputElement) choice.checked = true;
  };

  form.onsubmit = async (event) => {
    event.preventDefault();
    const fields = new FormData(form);
    /** @type {Field} */
    const field = (name) => String(fields.get(name) ?? "");

    submit.disabled = true;
    try {
      const confirmation = await actions[id]?.(path, field);
      notify("done", confirmation ?? "");
      dialog.close();
    } catch (cause) {
      error.textContent = describe(cause);
      // The user may have closed the dialog meanwhile.
      if (!dialog.open) dialog.showModal();
      return;
    } finally {
      submit.disabled = false;
    }

    if (document.querySelector("[data-tail]")) {
      await showNewMessages().catch(reportStale);
    } else if (document.querySelector("#live") && id !== "delete-topic") {
      await refresh().catch(reportStale);
    }
  };

  dialog.showModal();
}

// One listener on the document also serves the buttons that a refresh adds.
document.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLElement && target.dataset.dialog) openDialog(target);
});

if (document.querySelector("#live")) void repeat(refresh, REFRESH_MS);

const followButton = document.querySelector("#follow");
if (followButton) {
  const isFollowing = () => followButton.getAttribute("aria-pressed") === "true";
  followButton.addEventListener("click", () => followButton.setAttribute("aria-pressed", String(!isFollowing())));
  void repeat(async () => (isFollowing() ? showNewMessages() : undefined), FOLLOW_MS);
}
