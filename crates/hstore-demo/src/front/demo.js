// The panel of the demo: it fills <div id="demo">, here or in the page of a node.
//
// Whatever comes from the demo is shown as text. Rows are made once and then changed, so that what
// has the focus keeps it.
"use strict";
(() => {
  const root = document.getElementById("demo");
  if (!root) return;
  root.hidden = false;
  root.parentElement.classList.add("demo-layout");

  if (!document.querySelector('link[href="/demo.css"]')) {
    const style = document.createElement("link");
    style.rel = "stylesheet";
    style.href = "/demo.css";
    document.head.append(style);
  }

  /** An element with a text, properties and children. */
  const make = (tag, text = "", properties = {}, ...children) => {
    const element = Object.assign(document.createElement(tag), properties);
    if (text) element.textContent = text;
    element.append(...children);
    return element;
  };
  const set = (element, text) => {
    if (element.textContent !== text) element.textContent = text;
  };
  const button = (text, act, label) => {
    const made = make("button", text, { type: "button" });
    if (label) made.setAttribute("aria-label", label);
    made.addEventListener("click", act);
    return made;
  };
  const options = (select, pairs) => {
    for (const [value, text] of pairs) select.append(make("option", text, { value }));
    return select;
  };
  const labelled = (text, control) => make("label", `${text} `, {}, control);
  const row = (...children) => make("div", "", { className: "demo-row" }, ...children);
  const group = (...children) => make("div", "", { className: "demo-group" }, ...children);
  const card = (name, ...children) => make("section", "", { className: `card demo-${name}` }, ...children);

  const error = make("p", "", { className: "demo-error" });
  error.setAttribute("role", "alert");
  const stale = error.cloneNode();

  /** Asks the demo for something; a refusal is shown. */
  const ask = async (wish) => {
    set(error, "");
    try {
      const answer = await fetch("/demo/act", {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify(wish),
      });
      if (!answer.ok) set(error, (await answer.json()).detail);
    } catch {
      set(error, "Cannot reach the demo. It may have exited.");
    }
  };

  // What is written.
  const [acknowledged, readBack, lost, rate] = [make("dd"), make("dd"), make("dd"), make("dd", "–")];
  const writes = make("dl", "", {}, ...[["Writes/s", rate], ["Acknowledged", acknowledged], ["Read back", readBack], ["Lost", lost]]
    .map(([name, value]) => make("div", "", {}, make("dt", name), value)));
  const unknown = make("p");
  const violations = make("ul");
  let before = null;

  const showWrites = (told) => {
    set(acknowledged, told.acknowledged.toLocaleString("en-US"));
    set(readBack, told.read_back.toLocaleString("en-US"));
    set(lost, String(told.lost));
    lost.className = told.lost ? "demo-bad" : "demo-good";
    const now = performance.now();
    if (!before || now - before.at > 2000) {
      if (before) {
        const each = ((told.acknowledged - before.count) * 1000) / (now - before.at);
        set(rate, each.toFixed(0));
      }
      before = { at: now, count: told.acknowledged };
    }
    const silent = told.silent_ms > 1000;
    if (silent) set(rate, "0");
    set(unknown, silent ? `No write has been acknowledged for ${(told.silent_ms / 1000).toFixed(0)} s.`
      : `${told.refused} rejected; ${told.unknown} without a response (${told.unknown_done} applied, ${told.unknown_not_done} not)`
        + (told.outside ? `; ${told.outside} by other clients` : ""));
    unknown.className = silent ? "demo-warn" : "demo-quiet";
    while (violations.children.length > told.violations.length) violations.lastChild.remove();
    told.violations.forEach((text, place) => {
      if (!violations.children[place]) violations.append(make("li", "", { className: "demo-bad" }));
      set(violations.children[place], text);
    });
  };

  // The nodes.
  let latest = null;
  const chosen = make("select");
  const onChosen = (action, more) => ask({ action, node: Number(chosen.value), ...more });
  const kill = button("Kill", () => onChosen("kill"));
  const pause = button("Pause", () => onChosen(pause.textContent.toLowerCase()));
  const restart = button("Restart", () => onChosen("restart"));
  const disk = options(make("select"), [["free", "normal"], ["slow", "slow"], ["stuck", "stuck"]]);
  disk.addEventListener("change", () => onChosen("disk", { mode: disk.value }));
  chosen.addEventListener("change", () => showNodes(latest.nodes, latest.leader));
  document.getElementById("picture")?.addEventListener("click", (event) => {
    const node = event.target.closest(".node");
    if (!node || !latest) return;
    chosen.value = node.dataset.key;
    chosen.focus();
    showNodes(latest.nodes, latest.leader);
  });

  const state = (node, leader) => {
    if (node.life === "dead") return "down";
    if (node.life === "paused") return "paused";
    if (!node.says) return "unreachable";
    if (node.number === leader) return "leader";
    if (node.says.role === "leader") return "stale leader";
    return node.says.leader ? "follower" : "no leader";
  };
  /** The nodes and links in the form that the dashboard's diagram draws. */
  const scene = ({ nodes, leader, links }) => {
    const leading = nodes.find((node) => node.number === leader)?.says;
    const members = nodes.map((node) => {
      const word = state(node, leader);
      const isUp = node.life === "running" && node.says;
      const lag = isUp && leading ? leading.committed - node.says.applied : 0;
      const fault = !["leader", "follower"].includes(word) ? word : node.disk !== "free" ? `disk ${node.disk}` : null;
      // Nodes are polled at slightly different times, so a lag of a few entries means nothing.
      return { ...node.says, id: node.number, name: node.name, state: isUp ? "up" : word, lag: lag > 10 ? lag : 0, fault: isUp ? fault : null };
    });
    return { members, leader, term: leading?.term, links };
  };
  const showNodes = (nodes, leader) => {
    nodes.forEach((node, place) => {
      if (!chosen.options[place]) chosen.append(make("option", "", { value: node.number, selected: node.number === leader }));
      set(chosen.options[place], `${node.name} (${state(node, leader)})`);
    });
    const node = nodes[chosen.selectedIndex];
    if (document.activeElement !== disk) disk.value = node.disk;
    kill.disabled = pause.disabled = node.life === "dead";
    set(pause, node.life === "paused" ? "Resume" : "Pause");
    set(restart, node.life === "dead" ? "Start" : "Restart");
    if (from.options.length !== nodes.length) {
      for (const select of [from, to]) {
        select.replaceChildren();
        options(select, nodes.map((node) => [String(node.number), node.name]));
      }
      if (nodes.length > 1) to.value = String(nodes[1].number);
    }
  };

  // The links.
  const [from, to] = [make("select"), make("select")];
  const both = make("input", "", { type: "checkbox", checked: true });
  const mode = options(make("select"), [["cut", "cut"], ["slow", "slow"], ["open", "open"]]);
  const link = (mode) => ask({
    action: "link", from: Number(from.value), to: Number(to.value), "both-ways": both.checked, mode,
  });
  const harmed = make("ul", "", { className: "demo-active" });
  const showFaults = ({ nodes, links }) => {
    const modes = new Map(links.map(({ from, to, mode }) => [`${from} ${to}`, mode]));
    const texts = [
      ...nodes.filter((node) => node.life !== "running").map((node) => `${node.name} ${state(node)}`),
      ...nodes.filter((node) => node.disk !== "free").map((node) => `${node.name} disk ${node.disk}`),
      ...links.flatMap(({ from, to, mode }) => {
        if (modes.get(`${to} ${from}`) !== mode) return [`n${from} → n${to} ${mode}`];
        return from < to ? [`n${from} ↔ n${to} ${mode}`] : [];
      }),
    ];
    if (texts.length > 6) texts.splice(5, Infinity, `${texts.length - 5} more`);
    if (harmed.dataset.now === texts.join()) return;
    harmed.dataset.now = texts.join();
    harmed.replaceChildren(...texts.map((text) => make("li", text, { className: "demo-warn" })));
    if (!texts.length) harmed.append(make("li", "No active faults", { className: "demo-quiet" }));
  };

  // The stories.
  const choices = make("div", "", { className: "demo-choices" });
  const paced = make("input", "", { type: "checkbox", checked: true });
  const stop = button("Stop story", () => ask({ action: "stop-telling" }));
  const title = make("h4");
  const status = make("p", "A story injects faults step by step while clients keep writing, then checks that no acknowledged write was lost.", { className: "demo-quiet" });
  const lines = make("ol");
  lines.setAttribute("aria-live", "polite");
  const verdict = make("ul");
  verdict.setAttribute("aria-live", "polite");
  const narration = make("div", "", { className: "demo-narration", tabIndex: 0 }, title, lines, verdict, status);
  narration.setAttribute("role", "region");
  narration.setAttribute("aria-label", "Story");
  let shown = "";

  const outcome = (line, stopped) => {
    if (stopped && line.state !== "held") return ["Stopped", "demo-quiet"];
    if (line.state === "waiting") return ["…", ""];
    const took = `after ${(line.took_ms / 1000).toFixed(1)} s: ${line.note}`;
    return line.state === "held" ? [`Passed ${took}`, "demo-good"] : [`Failed ${took}`, "demo-bad"];
  };
  const showStories = ({ stories, telling, told }) => {
    if (!choices.children.length) {
      for (const story of stories) {
        choices.append(button(story.title, () => ask({ action: "tell", story: story.name, paced: paced.checked })));
      }
    }
    // A button that is disabled or hidden would drop the focus.
    if ((telling ? choices : stop).contains(document.activeElement)) narration.focus({ preventScroll: true });
    for (const choice of choices.children) choice.disabled = telling;
    stop.hidden = !telling;
    paced.parentElement.hidden = telling;
    manual.disabled = telling;
    if (!told) return;
    const narrated = narration.textContent;
    const stopped = !telling && !told.verdict;
    set(status, stopped ? "The story was stopped and its faults were cleared." : "");
    if (shown !== told.story || lines.children.length > told.lines.length) {
      shown = told.story;
      lines.replaceChildren();
    }
    set(title, told.title);
    told.lines.forEach((line, place) => {
      if (!lines.children[place]) {
        lines.append(make("li", "", {}, make("span"), make("span", "", { className: "demo-note" })));
      }
      set(lines.children[place].firstChild, line.says);
      lines.children[place].className = telling && place === told.lines.length - 1 ? "demo-current" : "";
      const [text, look] = outcome(line, stopped);
      const note = lines.children[place].lastChild;
      set(note, text);
      note.className = `demo-note ${look}`;
    });
    const promises = told.verdict ? told.verdict.promises : [];
    while (verdict.children.length > promises.length) verdict.lastChild.remove();
    promises.forEach(({ says, held }, place) => {
      if (!verdict.children[place]) verdict.append(make("li"));
      set(verdict.children[place], `${held ? "Guarantee held" : "Guarantee violated"}: ${says}`);
      verdict.children[place].className = held ? "demo-good" : "demo-bad";
    });
    if (narration.textContent !== narrated) narration.scrollTop = narration.scrollHeight;
  };

  // Disabled during a story, when the demo rejects these actions.
  const manual = make("fieldset", "", {},
    row(make("h3", "Faults"), group(
      button("Isolate the leader", () => ask({ action: "isolate-leader" })),
      button("Clear all faults", () => ask({ action: "heal" })))),
    row(labelled("Node", chosen), group(kill, pause, restart), labelled("Disk", disk)),
    row(group(labelled("Link", from), labelled("to", to), make("label", "", {}, both, " both ways")),
      group(labelled("State", mode), button("Apply", () => link(mode.value), "Apply link state"))));

  root.append(
    card("stories", row(make("h3", "Stories"), make("label", "", {}, paced, " Pause for reading"), stop), choices, narration),
    card("writes", make("h3", "Writes", { className: "visually-hidden" }), writes, unknown, violations, stale),
    card("faults", manual, harmed, error),
  );

  // The demo sends its state every 400 ms. Its stream is opened again after 4 s of silence.
  let events = null;
  let heardAt = Date.now();
  let silence = 0;
  const connect = () => {
    events?.close();
    events = new EventSource("/demo/events");
    events.addEventListener("message", (event) => {
      const now = JSON.parse(event.data);
      latest = now;
      heardAt = Date.now();
      watch();
      set(stale, "");
      root.classList.remove("demo-stale");
      showWrites(now.writes);
      showNodes(now.nodes, now.leader);
      showFaults(now);
      showStories(now);
      document.dispatchEvent(new CustomEvent("demo-state", { detail: scene(now) }));
    });
    watch();
  };
  const watch = () => {
    clearTimeout(silence);
    silence = setTimeout(() => {
      set(stale, `This panel is out of date: the demo has not responded since ${new Date(heardAt).toLocaleTimeString("en-GB")}. It may have exited.`);
      root.classList.add("demo-stale");
      document.dispatchEvent(new CustomEvent("demo-state", { detail: null }));
      connect();
    }, 4000);
  };
  connect();
})();
