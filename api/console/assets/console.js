// Progressive enhancements. Every page works without this script.
"use strict";

// The only place where text becomes markup: HTML that this server has rendered and escaped.
const policy = window.trustedTypes?.createPolicy("strongroom", { createHTML: (text) => text });
const markup = (text) => (policy ? policy.createHTML(text) : text);

function enhance(root) {
  // Times in the reader's own zone.
  for (const time of root.querySelectorAll("time[datetime]")) {
    const moment = new Date(time.dateTime);
    if (!isNaN(moment)) {
      time.textContent = moment.toLocaleString(undefined, {
        year: "numeric", month: "short", day: "numeric", hour: "numeric", minute: "2-digit",
        second: "seconds" in time.dataset ? "2-digit" : undefined, timeZoneName: "short",
      });
      time.title = time.dateTime;
    }
  }
  if (!navigator.clipboard) {
    return;
  }
  // A button to copy each value. That of a masked value is outside the part that hides it.
  for (const value of root.querySelectorAll("[data-copy]")) {
    (value.closest(".masked > details") ?? value).before(copyButton(() => value.textContent));
  }
  // A KV value is not in the page until it is shown: copying reads it as its "Show" link does.
  for (const link of root.querySelectorAll("dd[data-name] a.reveal")) {
    link.before(copyButton(async () => {
      const page = new DOMParser().parseFromString(markup(await (await fetch(link.href)).text()), "text/html");
      const name = link.closest("dd").dataset.name;
      return [...page.querySelectorAll("dd[data-name]")].find((entry) => entry.dataset.name === name).querySelector("[data-copy]").textContent;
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
enhance(document);

// A one-time link has its wrapping token in the URL fragment, which no server sees.
const code = document.querySelector("[data-from-link]");
if (code && location.hash.length > 1) {
  code.value = decodeURIComponent(location.hash.slice(1));
  history.replaceState(null, "", location.pathname);
}

// "/" focuses the search field.
addEventListener("keydown", (event) => {
  const find = document.querySelector("input[type=search]");
  if (event.key === "/" && find && !event.target.closest("input, textarea, select")) {
    event.preventDefault();
    find.focus();
  }
});

// The live region: server-sent events replace it while the tab is visible.
const live = document.querySelector("[data-live]");
if (live) {
  const disconnectedAlert = document.querySelector("[data-lost]");
  let source = null;
  let paused = false;
  // The last five minutes of each metric, as a line above zero.
  const samples = new Map();
  const drawSparklines = () => {
    for (const graph of live.querySelectorAll("[data-trend]")) {
      const value = Number(graph.dataset.value);
      const values = [...(samples.get(graph.dataset.trend) ?? [value]), value].slice(-100);
      samples.set(graph.dataset.trend, values);
      const top = 1.5 * Math.max(...values) || 1;
      const points = values.map((sample, index) => `${(100 * index) / (values.length - 1)},${10 - (10 * sample) / top}`);
      graph.firstChild.setAttribute("points", points.join(" "));
    }
  };
  drawSparklines();
  const listen = () => {
    source?.close();
    source = null;
    if (document.hidden || paused) {
      return;
    }
    source = new EventSource(live.dataset.live);
    source.onmessage = (event) => {
      disconnectedAlert.hidden = true;
      const scrolled = live.querySelector(".scroll")?.scrollLeft;
      const focused = live.contains(document.activeElement) && document.activeElement.id;
      live.innerHTML = markup(event.data);
      enhance(live);
      drawSparklines();
      live.querySelector(".scroll")?.scrollTo(scrolled, 0);
      if (focused) {
        document.getElementById(focused)?.focus({ preventScroll: true });
      }
    };
    source.onerror = () => {
      disconnectedAlert.hidden = false;
      // EventSource does not reconnect after an error status.
      if (source?.readyState === EventSource.CLOSED) {
        setTimeout(retry, 1000);
      }
    };
    // The node is stopping, or the session has expired: `retry` finds out which. A reload would
    // submit a form again.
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
  // WCAG 2.2.2: automatic updates can be paused.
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
