// Refreshes a page, follows a topic, and sends actions to the admin API. It never turns text into markup.

const REFRESH_MS = 5000;
const FOLLOW_MS = 1000;
const TIMEOUT_MS = 60000;
const MAX_FOLLOWED = 200;

/**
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

/** @param {string} id @param {string} text Hides the notice if empty. */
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
 * @param {string} method @param {string} url @param {string} [body] JSON.
 * @returns {Promise<XMLHttpRequest>}
 */
function send(method, url, body) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open(method, url);
    request.timeout = TIMEOUT_MS;
    request.setRequestHeader("X-Folio-Console", "1");
    if (body) request.setRequestHeader("Content-Type", "application/json");
    request.onreadystatechange = () => {
      if (request.readyState !== request.HEADERS_RECEIVED) return;
      request.responseType = request.getResponseHeader("Content-Type")?.startsWith("text/html") ? "document" : "json";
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
const load = async (url) => (await send("GET", url)).response;

/**
 * Makes `old` equal to `fresh` in place, so that focus, scrolling, selections and typed text remain.
 * @param {ChildNode} old @param {ChildNode} fresh
 */
function update(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element && fresh instanceof Element) || old.tagName !== fresh.tagName) {
    return old.replaceWith(fresh);
  }
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) old.setAttribute(name, value);
  const [olds, freshes] = [[...old.childNodes], [...fresh.childNodes]];
  olds.forEach((child, index) => (freshes[index] ? update(child, freshes[index]) : child.remove()));
  old.append(...freshes.slice(olds.length));
}

/**
 * Repeats `action` while the page is visible. A slow server gets longer pauses.
 * @param {() => Promise<void>} action @param {number} pauseMs
 */
async function repeat(action, pauseMs) {
  for (let took = 0; ; ) {
    await new Promise((resolve) => setTimeout(resolve, Math.max(pauseMs, Math.min(5 * took, TIMEOUT_MS))));
    if (document.hidden) continue;
    const start = performance.now();
    await action().then(() => notify("stale", ""), reportStale);
    took = performance.now() - start;
  }
}

async function refresh() {
  update(find("#live", Element), find("#live", Element, await load(location.href)));
}

/** The latest call of `showNewMessages`. They run in turn, so that no message is shown twice. */
let following = Promise.resolve();

function showNewMessages() {
  const show = async () => {
    const list = find("#messages", HTMLElement);
    const fresh = find("#messages", HTMLElement, await load(list.dataset.tail ?? ""));
    list.dataset.tail = fresh.dataset.tail;
    if (!fresh.children.length) return;
    list.prepend(...fresh.children);
    find("#count", Element).textContent = "Newest first.";
    for (const child of [...list.children].slice(MAX_FOLLOWED)) {
      child.remove();
      // It would lead past the messages that were removed.
      document.querySelector("#messages + nav")?.remove();
    }
  };
  return (following = following.then(show, show));
}

/** @typedef {(name: string) => string} Field */
/** @typedef {(path: string, field: Field) => Promise<string>} Action Resolves to what has been done. */

/**
 * Parses a message ID as Pulsar's clients print it. That of a chunked message has two, and starts with the first.
 * @param {string} text @param {string} ownPartition -1 if the page's topic is not a partition.
 */
function messageId(text, ownPartition) {
  const form = /^\(?(\d+)[:,](\d+)(?:[:,](-?\d+)(?:[:,](-?\d+))?)?\)?$/;
  const [, ledger, entry, partition = "-1", batch = "-1"] = form.exec(text.replace(/\s|;.*/g, "")) ?? [];
  if (!ledger || !entry) throw new Error("Expected a message ID such as 3:17.");
  if (![partition, ownPartition].includes("-1") && partition !== ownPartition) {
    throw new Error(`This ID is that of a message in partition ${partition}.`);
  }
  return { ledger: BigInt(ledger), entry: BigInt(entry), batch: Number(batch) };
}

/** @type {Record<string, Action>} */
const actions = {
  async publish(path, field) {
    const lines = field("properties").split(/\r?\n/).filter((line) => line.trim());
    const pairs = lines.map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`The property "${line}" must have the form name=value.`);
      return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
    });
    const properties = Object.fromEntries(pairs);
    const message = { payload: field("payload"), key: field("key") || undefined, properties };
    const { response } = await send("POST", path, JSON.stringify({ messages: [message] }));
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
      const { ledger, entry, batch } = messageId(field("id"), field("partition"));
      await send("GET", path.replace(/subscription\/[^/]*$/, `ledger/${ledger}/entry/${entry}`));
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

/** Opens the dialog of a button. A refresh may change the button afterwards. @param {HTMLElement} button */
function ask({ dataset: { dialog: id = "", target = "", path = "" } }) {
  const dialog = find(`#${id}`, HTMLDialogElement);
  const form = find("form", HTMLFormElement, dialog);
  const error = find(".error", Element, form);
  const submit = find("[type=submit]", HTMLButtonElement, form);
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
    submit.disabled = true;
    try {
      notify("done", (await actions[id]?.(path, (name) => String(fields.get(name) ?? ""))) ?? "");
      dialog.close();
    } catch (cause) {
      error.textContent = describe(cause);
      // The user may have closed the dialog meanwhile.
      if (!dialog.open) dialog.showModal();
      return;
    } finally {
      submit.disabled = false;
    }
    if (document.querySelector("[data-tail]")) await showNewMessages().catch(reportStale);
    else if (document.querySelector("#live") && id !== "delete-topic") await refresh().catch(reportStale);
  };
  dialog.showModal();
}

document.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLElement && target.dataset.dialog) ask(target);
});

if (document.querySelector("#live")) void repeat(refresh, REFRESH_MS);

const follow = document.querySelector("#follow");
if (follow) {
  const isFollowing = () => follow.getAttribute("aria-pressed") === "true";
  follow.addEventListener("click", () => follow.setAttribute("aria-pressed", String(!isFollowing())));
  void repeat(async () => (isFollowing() ? showNewMessages() : undefined), FOLLOW_MS);
}
