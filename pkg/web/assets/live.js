// The connection to the agent: one stream of server-sent events with the feeds of the current page. If it
// breaks, the page keeps the last data and shows its age.

const silence = 15000; // ms without a message after which the stream is considered broken; the agent sends one every 5 s
const probeEvery = 1000, probeTimeout = 3000; // ms

// key proves to "fanoutctl ui" that this is the browser that it has admitted. It is empty on the page of an agent.
let key = "";
export function useKey(text) { key = text; }

export class Live {
  // changed is called after each message.
  constructor(changed) {
    this.changed = changed;
    this.feeds = new Map(); // name → {at, parts: Map, since}
    this.names = [];
    this.heard = 0; // time of the last message, by the browser's clock
    this.offset = 0; // between the agent's clock and the browser's
    this.wait = 500;
    this.updates = 0;
    this.streaming = false; // the stream has had a message since it last broke
    this.opened = 0; // when the stream was last opened
    this.answered = Date.now(); // when the agent last answered a probe
    this.silent = false; // it has not answered the last probe
    setTimeout(() => this.probe(), probeEvery);
    this.lost = undefined; // called when the connection is lost
    setInterval(() => this.check(), 1000);
    document.addEventListener("visibilitychange", () => this.visible());
  }

  // now returns the agent's time in ms.
  now() { return Date.now() + this.offset; }

  connected() { return this.source !== undefined && this.streaming && !this.silent; }

  // age returns the seconds since the last sign of life from the agent.
  age() { return (Date.now() - (this.silent ? this.answered : this.heard)) / 1000; }

  // probe asks the agent itself whether it is there. The stream stays open if the agent hangs, and "fanoutctl ui" continues
  // it without an agent.
  async probe() {
    if (this.streaming && !document.hidden) {
      const options = { headers: key ? { "Fanout-Key": key } : {}, signal: AbortSignal.timeout(probeTimeout) };
      this.silent = await fetch("/api/v1/version", options).then((r) => r.text().then(() => r.status >= 500)).catch(() => true);
      if (!this.silent) this.answered = Date.now();
      this.changed();
    }
    setTimeout(() => this.probe(), probeEvery);
  }

  // get returns the parts of a feed, or undefined before its first message.
  get(name) { return this.feeds.get(name)?.parts; }

  // error returns why a feed is out of date, or undefined if it is current.
  error(name) { return this.get(name)?.get("!"); }

  // watch subscribes to exactly these feeds. Feeds that were already watched continue from their last
  // message.
  watch(names) {
    if (this.source && names.length === this.names.length && names.every((n, i) => n === this.names[i])) return;
    this.names = names;
    for (const name of this.feeds.keys()) {
      if (!names.includes(name)) this.feeds.delete(name);
    }
    this.open();
  }

  open() {
    clearTimeout(this.again);
    this.source?.close();
    const query = new URLSearchParams(key ? { key } : {});
    for (const name of this.names) {
      const at = this.feeds.get(name)?.at;
      query.append("feed", at ? name + "@" + at : name);
    }
    const source = new EventSource("/api/v1/watch?" + query);
    this.source = source;
    this.opened = Date.now();
    source.addEventListener("tick", (e) => {
      this.offset = Date.parse(JSON.parse(e.data).now) - Date.now();
      this.hear();
    });
    source.addEventListener("part", (e) => {
      this.apply(JSON.parse(e.data));
      this.hear();
    });
    source.addEventListener("error", () => this.broken());
  }

  hear() {
    this.heard = Date.now();
    this.streaming = true;
    this.wait = 500;
    this.changed();
  }

  apply(m) {
    let f = this.feeds.get(m.feed);
    if (!this.names.includes(m.feed)) return;
    if (!f || m.whole) {
      f = { parts: new Map() };
      this.feeds.set(m.feed, f);
    }
    f.at = m.at;
    this.updates++;
    for (const key of m.gone || []) f.parts.delete(key);
    const heardAt = Date.now();
    for (const [key, value] of Object.entries(m.set)) {
      Object.defineProperty(value, "heardAt", { value: heardAt });
      f.parts.set(key, value);
    }
  }

  broken() {
    this.streaming = false;
    this.lost?.();
    this.source?.close();
    this.source = undefined;
    this.changed();
    clearTimeout(this.again);
    if (document.hidden) return;
    this.again = setTimeout(() => this.open(), this.wait);
    this.wait = Math.min(this.wait * 2, 8000);
  }

  check() {
    if (this.source && this.heard > 0 && Date.now() - Math.max(this.heard, this.opened) > silence) this.broken();
    this.changed();
  }

  // A page in the background closes its stream after 30 s, because browsers allow only six connections to a
  // host.
  visible() {
    clearTimeout(this.rest);
    if (document.hidden) {
      this.rest = setTimeout(() => { this.source?.close(); this.source = undefined; clearTimeout(this.again); }, 30000);
    } else if (!this.source && this.names.length > 0) {
      this.open();
    }
  }
}

// ask fetches a document. If the agent refuses, it throws an error with the code and message.
export const ask = (path) => request("GET", "/api/v1/" + path);

// change asks the agent to change something, and returns its answer like ask.
export const change = (path, form) => request("POST", "/api/v1/" + path, new URLSearchParams(form));

async function request(method, path, body) {
  const r = await fetch(path, { method, body, headers: { Accept: "application/json", ...(key && { "Fanout-Key": key }) } });
  const doc = await r.json();
  if (!r.ok) throw Object.assign(new Error(doc.message), { code: doc.code, exactCause: doc.exactCause, sentences: doc.sentences });
  return doc;
}
