/**
 * Tests the dashboard in a real browser, against running routers and synthetic networks of various
 * sizes. Set `WEAVE_SCREENSHOTS=DIR` to save the screenshots used in docs/status-page/.
 *
 * @tools chromium
 */
import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { type TestContext, test } from 'node:test';
import { silentLogger } from '../../../core/log.js';
import { ApiRejectionCounters } from '../../../router/http/counters.js';
import { ApiServer } from '../../../router/http/server.js';
import { Browser, requireBrowser, type View } from '../../support/browser/browser.js';
import {
  nicknameOf,
  type SimulatedFaults,
  syntheticHistory,
  syntheticReport,
} from '../../support/browser/synthetic-network.js';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.js';
import { FakeRouter } from '../../support/fakes/router.js';
import type { Host } from '../../support/lab/host.js';
import { switchedHosts } from '../../support/lab/topologies.js';

const screenshotDir = process.env['WEAVE_SCREENSHOTS'] ?? '';
const WIDE: View = { width: 1280, height: 800, scheme: 'light' };
const TRAFFIC = "document.querySelector('#hosts [data-label=traffic]:not(.none)')";
const PHONE: View = { width: 390, height: 844, scheme: 'dark' };

/** Takes the screenshots for docs/status-page/, with simulated traffic. */
async function takeScreenshots(
  browser: Browser,
  control: FakeRouter,
  count: number,
  faults: SimulatedFaults,
): Promise<void> {
  const views: readonly (readonly [string, number, View])[] = [
    ['three-hosts', 3, { ...WIDE, height: 720 }],
    ['30-hosts', 30, { ...WIDE, height: 1010 }],
    ['300-hosts', 300, { ...WIDE, height: 880, scheme: 'dark' }],
  ];
  for (const [name, , view] of views.filter((one) => one[1] === count)) {
    await browser.view(view);
    control.reporter.base = syntheticReport(count, faults, 3);
    await browser.waitFor('traffic', TRAFFIC);
    mkdirSync(screenshotDir, { recursive: true });
    await browser.screenshot(join(resolve(screenshotDir), `${name}.webp`));
  }
}

const summary = "document.getElementById('summary').textContent";
const textOf = (id: string): string => `document.getElementById('${id}').textContent`;

e2e(
  'the dashboard of a three-host network shows live traffic and reports a killed router',
  [],
  async (lab, t) => {
    const program = requireBrowser(t);
    if (program === null) return;
    const { hosts } = switchedHosts(lab, 3);
    const args = ['--sample-flows', '--ipalloc-range', '10.32.0.0/16'];
    await startMesh(hosts, { password: PASSWORD, args });
    const [w1, w2] = await attachWorkloadPerHost(hosts);
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    const address = (await h1.weaveOk('expose')).trim();
    const browser = await Browser.open(t, program, h1.netns, 'http://127.0.0.1:6782/');
    await browser.view(WIDE);
    await browser.waitFor('summary', `${summary} === 'All 3 hosts are connected'`);
    await browser.waitFor('own address', `${textOf('own')}.includes('${address}')`);
    await browser.waitFor('RTTs on the map', `/ ms/.test(${textOf('map')})`);
    const ping = ['ping', '-n', '-i', '0.05', '-s', '1300', w2?.address ?? ''];
    lab.start(w1?.netns ?? '', ping, { label: 'ping' });
    await browser.waitFor('throughput', TRAFFIC);
    await browser.waitFor('flows', `/${w2?.address}icmp[\\d.]+ [kM]bit/.test(${textOf('flows')})`);
    await h2.weaveOk('allow', 'web', 'db:5432');
    await browser.waitFor(
      'the rule',
      `/^web -> db tcp.5432matches nothing.*added by host2$/.test(${textOf('rules')})`,
    );
    await h2.weaveOk('allow', '--remove', 'web', 'db:5432');
    await h3.stopRouter('SIGKILL');
    // The host disappears from the topology, but the dashboard and other diagnostics still report
    // it.
    await browser.waitFor(
      'the summary to report host3 as unreachable',
      `/^host3 can't be reached/.test(${summary})`,
    );
    await browser.waitFor(
      'the reason why host3 is unreachable',
      `/^host3: .*no router is running on that host/.test(${textOf('problems')})`,
    );
    await browser.waitFor(
      'the event about host3',
      `/host3: .*no router/.test(${textOf('events')})`,
    );
    assert.match(await h1.weaveOk('events'), /host3 has joined\n(.*\n)*.* host3: .*no router/);
    assert.match(
      await h1.weaveOk('top', '--interval', '0.2'),
      /can't be reached\n.*\nhost3 .*no router/s,
    );
    assert.match(
      (await h1.weave('doctor')).stdout,
      /^FAULT +to host3: .*no router is running on that host$/m,
    );
    const metrics = (await h1.api('GET', '/metrics')).body;
    assert.match(metrics, /^weave_hosts\{state="stopped"\} 1$/m);
    const uptimes = "[...document.querySelectorAll('#hosts [data-label=up]:not(.none)')]";
    await browser.waitFor('the uptimes of two hosts', `${uptimes}.length === 2`);
    assert.match(await browser.evaluate(`${uptimes}[1].textContent`), /^\d+ (s|min)$/);
    await h2.weaveOk('password', 'rotate', '--yes');
    await browser.waitFor(
      'the password rotation event',
      `/host2 changed the network password/.test(${textOf('events')})`,
    );
    assert.deepEqual(browser.errors, [], 'no browser errors or CSP violations');
  },
);

/** Serves a synthetic network from a fake router, and opens the dashboard in a browser. */
async function openSyntheticNetwork(
  t: TestContext,
  program: string,
  count: number,
  faults: SimulatedFaults = {},
) {
  const control = new FakeRouter();
  control.reporter.base = syntheticReport(count, faults);
  Object.assign(control.recorder, syntheticHistory(count, faults, Date.now() / 1000));
  const server = new ApiServer(
    {
      http: null,
      metrics: null,
      socketPath: null,
      status: { kind: 'tcp', host: '127.0.0.1', port: 0 },
    },
    {
      routes: control.routes(),
      counters: new ApiRejectionCounters(),
      lookUpClientUid: null,
      log: silentLogger,
    },
  );
  await server.start();
  t.after(() => server.close());
  const browser = await Browser.open(t, program, null, `http://${server.addresses[0]}/`);
  return { control, browser };
}

/** Browser script that lists map labels that overlap each other or extend outside the map. */
const COLLISIONS = `(() => {
  const frame = document.getElementById('map').getBoundingClientRect();
  const texts = [...document.querySelectorAll('#map text')]
    .map((text) => ({ name: text.textContent, box: text.getBoundingClientRect() }));
  const outside = texts.filter(({ box }) => box.left < frame.left - 1 || box.right > frame.right + 1
    || box.top < frame.top - 1 || box.bottom > frame.bottom + 1);
  // Letters fill three quarters of a line.
  const meet = (a, b) => a.left < b.right && b.left < a.right
    && a.top + a.height / 4 < b.bottom && b.top + b.height / 4 < a.bottom;
  return [
    ...outside.map(({ name }) => name + ' is outside'),
    ...texts.flatMap(({ name, box }, at) => texts.slice(at + 1)
      .flatMap((other) => meet(box, other.box) ? [name + ' meets ' + other.name] : [])),
  ];
})()`;

/** Browser script that lists text with a contrast ratio below the WCAG 2 AA minimum of 4.5:1. */
const LOW_CONTRAST = `(() => {
  const rgb = (text) => text.match(/[\\d.]+/g).map(Number);
  const light = ([r, g, b]) => [r, g, b].map((c) => c / 255)
    .map((c) => c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4)
    .reduce((sum, c, at) => sum + c * [0.2126, 0.7152, 0.0722][at], 0);
  const behind = (node) => {
    const colour = rgb(getComputedStyle(node).backgroundColor);
    return colour[3] === 0 && node.parentElement ? behind(node.parentElement) : colour;
  };
  return [...document.querySelectorAll('body *')].filter((node) => node.checkVisibility()
    && [...node.childNodes].some((child) => child.nodeType === 3 && child.data.trim() !== ''))
    .flatMap((node) => {
      const style = getComputedStyle(node);
      const colour = node.closest('svg') ? style.fill : style.color;
      const [a, b] = [light(rgb(colour)), light(behind(node))];
      const ratio = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
      return ratio < 4.5 ? [node.textContent + ' ' + ratio.toFixed(1)] : [];
    });
})()`;

const OVERFLOW = 'document.documentElement.scrollWidth - document.documentElement.clientWidth';

test('the dashboard is legible with 1 to 300 hosts, on phone and desktop, in light and dark themes', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  const { control, browser } = await openSyntheticNetwork(t, program, 1);
  await browser.waitFor('the page', `/no other hosts/.test(${summary})`);
  for (const count of [1, 3, 12, 30, 80, 300]) {
    const faults = count < 30 ? {} : { stopped: 17, lossy: 6, slow: 24, oneWay: [7, 23] as const };
    control.reporter.base = syntheticReport(count, faults);
    Object.assign(control.recorder, syntheticHistory(count, faults, Date.now() / 1000));
    // Reload, because the dashboard fetches history only once a minute.
    await browser.evaluate('window.isOld = true; location.reload()');
    await browser.waitFor('the new page', '!window.isOld');
    const isLarge = count > 12;
    const headline =
      count < 30 ? `${count} hosts|no other hosts` : `^${nicknameOf(17)} can.t be reached`;
    await browser.waitFor(`${count} hosts`, `new RegExp('${headline}').test(${summary})`);
    for (const view of [WIDE, PHONE]) {
      await browser.view(view);
      await browser.waitFor(
        'the map to fit its container',
        `document.getElementById('${isLarge ? 'matrix' : 'map'}').clientWidth ===
          document.getElementById('map-place').clientWidth`,
      );
      const what = `${count} hosts, ${view.width} pixels`;
      if (!isLarge) assert.deepEqual(await browser.evaluate(COLLISIONS), [], what);
      assert.deepEqual(await browser.evaluate(LOW_CONTRAST), [], what);
      assert.equal(await browser.evaluate(OVERFLOW), 0, `the page overflows horizontally: ${what}`);
    }
    if (screenshotDir !== '') await takeScreenshots(browser, control, count, faults);
    if (count > 1) continue;
    const invitation = "document.getElementById('add').innerText";
    assert.match(await browser.evaluate(invitation), /weave join-token/);
    assert.equal(await browser.evaluate(summary), 'Ready; no other hosts have joined yet');
  }
  assert.deepEqual(browser.errors, []);
});

test('the dashboard lists failing hosts first among 300, and supports search and keyboard navigation', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  const faults = { stopped: 42, lossy: 6, oneWay: [7, 123] } as const;
  const { browser } = await openSyntheticNetwork(t, program, 300, faults);
  await browser.view(WIDE);
  await browser.waitFor('summary', `/can't be reached/.test(${summary})`);
  assert.equal(await browser.evaluate(summary), `${nicknameOf(42)} can't be reached`);
  const problems = await browser.evaluate<string>(textOf('problems'));
  const [stopped, lossy] = [42, 6].map(nicknameOf);
  assert.match(problems, new RegExp(`^${stopped}: .*${lossy}: 12 % `));
  const rows = "[...document.querySelectorAll('#hosts tr')].map((row) => row.textContent)";
  const [first, second] = await browser.evaluate<string[]>(rows);
  assert.match(`${first} ${second}`, new RegExp(`^${stopped}.*stopped.* ${lossy}.*lossy.*12 %`));
  await browser.evaluate("document.querySelector('[data-all=hosts]').click()");
  assert.equal((await browser.evaluate<string[]>(rows)).length, 300);
  // Using only the keyboard, search for a host, open its details, and select a pair in the matrix.
  await browser.press('/');
  for (const letter of 'shop-250') await browser.press(letter);
  await browser.waitFor('the search result', `${rows}.length === 1`);
  await browser.evaluate("document.querySelector('#hosts button').focus()");
  await browser.press('Enter');
  await browser.waitFor('details', `/Peer name7a:/.test(${textOf('details')})`);
  const focus = "document.activeElement.getAttribute('data-key')";
  assert.match(await browser.evaluate(focus), /^host-/, 'the focus stays');
  await browser.evaluate("document.getElementById('matrix').focus()");
  for (const key of ['ArrowDown', 'ArrowDown', 'ArrowRight']) await browser.press(key);
  await browser.waitFor(
    'the details of a host pair',
    `/^(ams-\\S+) – (ams-\\S+): 0\\.\\d+ msweave trace \\1 \\2$/.test(${textOf('pair')})`,
  );
  await browser.evaluate(`document.addEventListener('copy', () => {
    window.copied = getSelection().toString();
  }); document.querySelector('#pair button').focus()`);
  await browser.press('Enter');
  await browser.waitFor(
    'the command to be copied',
    '/^weave trace \\S+ \\S+\\s*$/.test(window.copied)',
  );
  assert.deepEqual(browser.errors, []);
});

/**
 * Returns a browser script that lists the text of matching elements that are visible without
 * scrolling.
 */
const visibleText = (selector: string): string =>
  `[...document.querySelectorAll('${selector}')]
    .filter((one) => one.getBoundingClientRect().bottom < innerHeight).map((one) => one.textContent)`;

test('a newly opened dashboard highlights a slow host and a past outage in a 300-host network', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  // The slow host is relayed, so only other hosts have measured its latency.
  const { browser } = await openSyntheticNetwork(t, program, 300, { slow: 211, relayed: 211 });
  await browser.waitFor('summary', `${summary} === 'All 300 hosts are connected'`);
  t.diagnostic(`shown after ${await browser.evaluate('Math.round(performance.now())')} ms`);
  const [slow, away] = [211, 224].map(nicknameOf);
  for (const view of [PHONE, WIDE]) {
    await browser.view(view);
    const notes = (await browser.evaluate<string[]>(visibleText('#facts span'))).join('; ');
    assert.match(notes, new RegExp(`Slower than the rest: ${slow} \\(\\d{3} ms\\);`));
    assert.match(notes, new RegExp(`Recovered in the last hour: ${away};`));
    assert.match(notes, /Versions differ: 3.0.1 \(299 hosts\), 3.0.0 \(1 host\)$/);
  }
  const rows = await browser.evaluate<string[]>(visibleText('#hosts tr'));
  assert.match(rows[0] ?? '', new RegExp(`^${slow}3.0.0relayed`));
  assert.match(rows[1] ?? '', new RegExp(`^${away}connectedProblems in 1 of the last 60 minutes`));
  assert.equal((await browser.evaluate<string[]>(visibleText('#hosts rect.fault'))).length, 1);
});
