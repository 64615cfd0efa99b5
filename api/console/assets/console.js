// What is quicker with a script. Every page works without it.
"use strict";

// The only place where text becomes markup: what this server has written and escaped itself.
const policy = window.trustedTypes?.createPolicy("strongroom", { createHTML: (text) => text });
const markup = (text) => (policy ? policy.createHTML(text) : text);

function enrich(part) {
  // Times in the reader's own zone.
  for (const time of part.querySelectorAll("time[datetime]")) {
    const moment = new Date(time.dateTime);
    if (!isNaN(moment)) {
      time.textContent = moment.toLocaleString(undefined, { dateStyle: "medium", timeStyle: "short" });
    }
  }
  if (!navigator.clipboard) {
    return;
  }
  // A button to copy each value. That of a masked value is outside the part that hides it.
  for (const value of part.querySelectorAll("[data-copy]")) {
    (value.closest(".masked > details") ?? value).before(copyButton(() => value.textContent));
  }
  // A KV value is not in the page until it is shown: copying reads it as its "Show" link does.
  for (const link of part.querySelectorAll("dd[data-name] a.ask")) {
    link.before(copyButton(async () => {
      const page = new DOMParser().parseFromString(markup(await (await fetch(link.href)).text()), "text/html");
      const name = link.closest("dd").dataset.name;
      return [...page.querySelectorAll("dd[data-name]")].find((one) => one.dataset.name === name).querySelector("[data-copy]").textContent;
    }));
  }
}

function copyButton(read) {
  const button = Object.assign(document.createElement("button"), { type: "button", className: "copy", textContent: "Copy" });
  button.addEventListener("click", async () => {
    try {
      await navigator.clipboard.writeText(await read());
      button.textContent = "Copied";
    } catch {
      button.textContent = "Copy failed";
    }
    setTimeout(() => { button.textContent = "Copy"; }, 2000);
  });
  return button;
}
enrich(document);

// A one-time link has its code behind the "#", which no server sees.
const code = document.querySelector("[data-from-link]");
if (code && location.hash.length > 1) {
  code.value = decodeURIComponent(location.hash.slice(1));
  history.replaceState(null, "", location.pathname);
}

// "/" goes to the search, as in many programs.
addEventListener("keydown", (event) => {
  const find = document.querySelector("input[type=search]");
  if (event.key === "/" && find && !event.target.closest("input, textarea, select")) {
    event.preventDefault();
    find.focus();
  }
});

// A part that the server sends anew whenever it changes, while somebody looks.
const live = document.querySelector("[data-live]");
if (live) {
  const lost = document.querySelector("[data-lost]");
  let source = null;
  let paused = false;
  // The last five minutes of each metric, as a line above zero.
  const samples = new Map();
  const draw = () => {
    for (const graph of live.querySelectorAll("[data-trend]")) {
      const value = Number(graph.dataset.value);
      const values = [...(samples.get(graph.dataset.trend) ?? [value]), value].slice(-100);
      samples.set(graph.dataset.trend, values);
      const top = 1.5 * Math.max(...values) || 1;
      const points = values.map((one, at) => `${(100 * at) / (values.length - 1)},${10 - (10 * one) / top}`);
      graph.firstChild.setAttribute("points", points.join(" "));
    }
  };
  draw();
  const listen = () => {
    source?.close();
    source = null;
    if (document.hidden || paused) {
      return;
    }
    source = new EventSource(live.dataset.live);
    source.onmessage = (event) => {
      lost.hidden = true;
      const scrolled = live.querySelector(".scroll")?.scrollLeft;
      const focused = live.contains(document.activeElement) && document.activeElement.id;
      live.innerHTML = markup(event.data);
      enrich(live);
      draw();
      live.querySelector(".scroll")?.scrollTo(scrolled, 0);
      if (focused) {
        document.getElementById(focused)?.focus({ preventScroll: true });
      }
    };
    source.onerror = () => {
      lost.hidden = false;
      // A browser gives up after some answers. This page does not.
      if (source?.readyState === EventSource.CLOSED) {
        setTimeout(retry, 1000);
      }
    };
    // The node stops, or the session is over: a page says which, once there is one. No reload: that would send a form again.
    source.addEventListener("end", () => { source.close(); source.onerror(); });
  };
  const retry = async () => {
    const page = await fetch(location.pathname).catch(() => null);
    if (page?.redirected || page?.status === 403) {
      location.replace(location.pathname);
    } else {
      listen();
    }
  };
  // WCAG 2.2.2: what changes by itself can be stopped.
  const pause = Object.assign(document.createElement("button"), { className: "pause", textContent: "Pause updates" });
  pause.addEventListener("click", () => {
    paused = !paused;
    pause.textContent = paused ? "Resume updates" : "Pause updates";
    listen();
  });
  document.querySelector(".tabs").append(pause);
  document.addEventListener("visibilitychange", listen);
  listen();
}
