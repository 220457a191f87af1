/**
 * Tests the dashboard in a real browser, against running routers and synthetic networks of various
 * sizes. Set `WEAVE_SCREENSHOTS=DIR` to save the screenshots used in docs/status-page/.
 *
 * @suite release
 * @tools chromium
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { Page } from 'playwright-core';
import type { NetworkOverview } from '../../../lib/api/network-overview.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import { ApiRejectionCounters } from '../../../router/http/rejection-counters.ts';
import { ApiServer } from '../../../router/http/server.ts';
import { assertAccessible, openPage, requireBrowser } from '../../support/browser/browser.ts';
import {
  nicknameOf,
  type SimulatedFaults,
  syntheticHistory,
  syntheticReportWithRoles as syntheticReport,
} from '../../support/browser/synthetic-network.ts';
import { reportDuration } from '../../support/durations.ts';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import { FakeRouter } from '../../support/fakes/router.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const screenshotDir = process.env['WEAVE_SCREENSHOTS'] ?? '';
const WIDE = { width: 1280, height: 800 };
const PHONE = { width: 390, height: 844 };
const TRAFFIC = '#hosts [data-label=traffic]:not(.none)';

/** The screenshots in docs/status-page/, keyed by the number of hosts. */
const SCREENSHOTS = new Map([
  [30, { name: '30-hosts', height: 1010, colorScheme: 'light' } as const],
  [300, { name: '300-hosts', height: 880, colorScheme: 'dark' } as const],
]);

/** Waits until an element that matches the selector is visible and contains the text. */
const waitForText = (page: Page, selector: string, hasText: string | RegExp): Promise<void> =>
  page.locator(selector, { hasText }).first().waitFor();

e2e(
  'the dashboard of a three-host network shows live traffic and reports a killed router',
  [],
  async (lab, t) => {
    const program = requireBrowser(t);
    if (program === null) return;
    const { hosts } = switchedHosts(lab, 3);
    const args = ['--sample-flows', '--ipalloc-range', '10.32.0.0/16'];
    await startMesh(hosts, { password: PASSWORD, args });
    const [w1, w2, w3] = await attachWorkloadPerHost(hosts);
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    const address = (await h1.weaveOk('expose')).trim();
    const { page, errors } = await openPage(t, program, h1.netns);
    await page.goto('http://127.0.0.1:6782/');
    await waitForText(page, 'h1', /^All 3 hosts are connected$/);
    await waitForText(page, '#own', address);
    await waitForText(page, '#map', / ms/);
    const ping = ['ping', '-n', '-i', '0.05', '-s', '1300', w2?.address ?? ''];
    lab.start(w1?.netns ?? '', ping, { label: 'ping' });
    await waitForText(page, TRAFFIC, 'bit/s');
    await waitForText(page, '#flows', new RegExp(`${w2?.netns}icmp[\\d.]+ [kM]bit`));
    await h2.weaveOk('allow', 'web', 'db:5432');
    await waitForText(page, '#rules', /^web -> db tcp.5432matches nothing.*added by host2$/);
    await h2.weaveOk('allow', '--remove', 'web', 'db:5432');
    await h2.weaveOk('allow', '--remove', 'nobody', 'db');
    await h3.weaveOk('dns-add', w3?.netns ?? '', '-h', 'cache.weave.local');
    await waitForText(page, '#workloads tr', /host3running.*cache\.weave\.local/);
    await waitForText(page, '#hosts tr', /^host2admin, \d(?!.*\d{14})/);
    await h3.stopRouter('SIGKILL');
    // The host disappears from the topology, but the dashboard and other diagnostics still report
    // it.
    await waitForText(page, 'h1', /^host3 can't be reached/);
    await waitForText(page, '#problems', /^host3: .*no router is running on that host/);
    await waitForText(page, '#workloads tr', /host3unreachable.*cache\.weave\.local/);
    await waitForText(page, '#events', /host3 has no router running/);
    assert.match(await h1.weaveOk('events'), /host3 has joined\n.* host3 has no router running\n/s);
    assert.match(
      await h1.weaveOk('top', '--interval', '0.2'),
      /can't be reached\nhost3: .*no router/,
    );
    assert.match(
      (await h1.weave('doctor')).stdout,
      /^FAULT +to host3: .*no router is running on that host$/m,
    );
    const metrics = (await h1.api('GET', '/metrics')).body;
    assert.match(metrics, /^weave_hosts\{state="stopped"\} 1$/m);
    const uptimes = page.locator('#hosts [data-label=up]:not(.none)');
    await waitFor('the uptimes of two hosts', 30_000, async () => (await uptimes.count()) === 2);
    assert.match((await uptimes.last().textContent()) ?? '', /^\d+ (s|min)$/);
    await h2.weaveOk('password', 'rotate', '--yes');
    await waitForText(page, '#events', 'host2 changed the network password');
    assert.deepEqual(errors, [], 'no browser errors or CSP violations');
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
  const { page, errors } = await openPage(t, program);
  await page.setViewportSize(WIDE);
  await page.goto(`http://${server.addresses[0]}/`);
  return { control, page, errors };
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

/**
 * Browser script that lists map labels with a contrast ratio below the WCAG 2 AA minimum of 4.5:1.
 * axe-core does not check the fill colour of SVG text.
 */
const LOW_CONTRAST = `(() => {
  const rgb = (text) => text.match(/[\\d.]+/g).map(Number);
  const light = ([r, g, b]) => [r, g, b].map((c) => c / 255)
    .map((c) => c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4)
    .reduce((sum, c, at) => sum + c * [0.2126, 0.7152, 0.0722][at], 0);
  return [...document.querySelectorAll('#map text')].flatMap((node) => {
    const card = getComputedStyle(node.closest('section')).backgroundColor;
    const [a, b] = [light(rgb(getComputedStyle(node).fill)), light(rgb(card))];
    const ratio = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
    return ratio < 4.5 ? [node.textContent + ' ' + ratio.toFixed(1)] : [];
  });
})()`;

const OVERFLOW = 'document.documentElement.scrollWidth - document.documentElement.clientWidth';

/** Browser script that returns whether the map or matrix has been drawn at its current width. */
const IS_DRAWN = `(() => {
  const { viewBox, width } = document.querySelector('#map, #matrix');
  return (viewBox?.baseVal.width ?? width) === document.getElementById('map-place').clientWidth;
})()`;

async function resize(page: Page, size: typeof WIDE): Promise<void> {
  await page.setViewportSize(size);
  await waitFor('the map to fit its container', 30_000, () => page.evaluate<boolean>(IS_DRAWN));
}

test('the dashboard is legible and accessible with 1 to 300 hosts, on phone and desktop, in light and dark themes', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  const { control, page, errors } = await openSyntheticNetwork(t, program, 1);
  await waitForText(page, 'h1', /^Ready; no other hosts have joined yet$/);
  await waitForText(page, '#add button', 'weave join-token');
  const faulty = { stopped: 17, lossy: 6, slow: 24, oneWay: [7, 23] } as const;
  const networks: readonly (readonly [number, SimulatedFaults, headline: string])[] = [
    [1, {}, 'no other hosts'],
    [3, {}, 'All 3 hosts are connected'],
    [12, { stopped: 4, lossy: 6 }, `${nicknameOf(4)} can't be reached`],
    ...[30, 80, 300].map((count) => [count, faulty, `${nicknameOf(17)} can't be reached`] as const),
  ];
  for (const [count, faults, headline] of networks) {
    control.reporter.base = syntheticReport(count, faults);
    Object.assign(control.recorder, syntheticHistory(count, faults, Date.now() / 1000));
    // Reload, because the dashboard fetches history only once a minute.
    await page.reload();
    await waitForText(page, 'h1', headline);
    const screenshot = screenshotDir === '' ? undefined : SCREENSHOTS.get(count);
    if (screenshot !== undefined) {
      const { name, height, colorScheme } = screenshot;
      await page.emulateMedia({ colorScheme });
      await resize(page, { ...WIDE, height });
      await waitForText(page, TRAFFIC, 'bit/s');
      await page.screenshot({ path: join(screenshotDir, `${name}.webp`), quality: 85 });
    }
    if (count === 12) {
      await page.getByRole('option', { name: nicknameOf(6) }).press('Enter');
      await page.getByRole('img', { name: 'Loss, up to 12 %', exact: true }).waitFor();
      await page.getByText('Dropped frames').press('Enter');
    }
    for (const size of [WIDE, PHONE]) {
      await resize(page, size);
      const what = `${count} hosts, ${size.width} pixels`;
      if (count <= 12) assert.deepEqual(await page.evaluate(COLLISIONS), [], what);
      assert.equal(await page.evaluate(OVERFLOW), 0, `the page overflows horizontally: ${what}`);
      if (count > 1) {
        const [hosts, events] = await Promise.all(
          ['#hosts', '#events'].map((id) => page.locator(id).boundingBox()),
        );
        assert.ok(
          hosts && events && (size === WIDE ? events.x < hosts.x : hosts.y < events.y),
          what,
        );
      }
      // Larger networks have the same elements as one of 30 hosts.
      if (count > 30) continue;
      for (const colorScheme of ['light', 'dark'] as const) {
        await page.emulateMedia({ colorScheme });
        assert.deepEqual(await page.evaluate(LOW_CONTRAST), [], `${what}, ${colorScheme}`);
        await assertAccessible(page, `${what}, ${colorScheme}`);
      }
    }
  }
  assert.deepEqual(errors, []);
});

test('the dashboard lists failing hosts first among 300, and supports search and keyboard navigation', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  const faults = { stopped: 42, lossy: 6, oneWay: [7, 123] } as const;
  const { page, errors } = await openSyntheticNetwork(t, program, 300, faults);
  const [stopped, lossy] = [42, 6].map(nicknameOf);
  await waitForText(page, 'h1', new RegExp(`^${stopped} can't be reached$`));
  await waitForText(page, '#problems', new RegExp(`^${stopped}: .*${lossy}: 12 % `));
  const rows = page.locator('#hosts tr');
  const [first, second] = await rows.allTextContents();
  assert.match(`${first} ${second}`, new RegExp(`^${stopped}.*stopped.* ${lossy}.*lossy.*12 %`));
  await page.locator('table:has(#hosts) + button').press('Enter');
  assert.equal(await rows.count(), 300);
  assert.equal(await page.locator(':focus').textContent(), 'Show fewer');
  // Using only the keyboard, search for a host, open its details, and select a pair in the matrix.
  await page.keyboard.type('/shop-250');
  assert.equal(await rows.count(), 1);
  await rows.getByRole('button').first().press('Enter');
  await waitForText(page, '#details', /Peer name7a:/);
  assert.equal(await page.locator('#hosts :focus').textContent(), nicknameOf(250));
  for (const key of ['ArrowDown', 'ArrowDown', 'ArrowRight'])
    await page.locator('#matrix').press(key);
  await waitForText(page, '#pair', /^(ams-\S+) – (ams-\S+): 0\.\d+ msweave trace \1 \2$/);
  await page.evaluate(`document.addEventListener('copy', () => {
    window.copied = getSelection().toString();
  })`);
  await page.locator('#pair button').press('Enter');
  assert.match(await page.evaluate('window.copied'), /^weave trace \S+ \S+\s*$/);
  assert.deepEqual(errors, []);
});

/**
 * Returns a browser script that lists the text of matching elements that are visible without
 * scrolling.
 */
const visibleText = (selector: string): string =>
  `[...document.querySelectorAll('${selector}')]
    .filter((one) => one.getBoundingClientRect().bottom < innerHeight).map((one) => one.textContent)`;

/** Browser script that lists the table rows whose sparkline has red pixels, by index. */
const ROWS_WITH_FAULT_BAR = `[...document.querySelectorAll('#hosts tr')].flatMap((row, index) => {
  const canvas = row.querySelector('canvas');
  const pixels = canvas?.getContext('2d').getImageData(0, 0, canvas.width, 1).data ?? [];
  return pixels.some((red, at) => at % 4 === 0 && red > 2 * pixels[at + 1]) ? [index] : [];
})`;

test('a newly opened dashboard highlights a slow host and a past outage in a 300-host network', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  // The slow host is relayed, so only other hosts have measured its latency.
  const { page, errors } = await openSyntheticNetwork(t, program, 300, { slow: 211, relayed: 211 });
  await waitForText(page, 'h1', /^All 300 hosts are connected$/);
  await page.waitForFunction(IS_DRAWN);
  reportDuration('dashboard-opens', await page.evaluate<number>('performance.now()'));
  const [slow, away] = [211, 224].map(nicknameOf);
  for (const size of [PHONE, WIDE]) {
    await resize(page, size);
    const notes = (await page.evaluate<string[]>(visibleText('#facts span'))).join('; ');
    assert.match(notes, new RegExp(`Slower than the rest: ${slow} \\(\\d{3} ms\\);`));
    assert.match(notes, new RegExp(`Recovered in the last hour: ${away};`));
    assert.match(notes, /Versions differ: 3.0.1 \(299 hosts\), 3.0.0 \(1 host\)$/);
  }
  const rows = await page.evaluate<string[]>(visibleText('#hosts tr'));
  assert.match(rows[0] ?? '', new RegExp(`^${slow}worker, 3.0.0relayed`));
  assert.match(rows[1] ?? '', new RegExp(`^${away}worker, 3.0.1connected`));
  const sparkline = page
    .locator('#hosts tr')
    .nth(1)
    .getByRole('img', { name: /^Problems in 1 of the last 60 minutes/ });
  await sparkline.locator('canvas').waitFor();
  assert.deepEqual(await page.evaluate(ROWS_WITH_FAULT_BAR), [1]);
  assert.deepEqual(errors, []);
});

test('updates keep the focus, the selections and the scroll position, and never present old data as current', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  const { control, page, errors } = await openSyntheticNetwork(t, program, 30);
  const [moved, selected] = [20, 9].map(nicknameOf) as [string, string];
  await page.locator('#hosts').getByText(selected).click();
  await page.locator('#matrix').press('ArrowDown');
  const pair = await page.locator('#pair').textContent();
  await page.locator('#workloads').getByText('shop-3.weave.local').selectText();
  // Imitate a browser in which moving an element drops its focus.
  await page.evaluate('delete Element.prototype.moveBefore');
  await page.locator('#hosts').getByText(moved).focus();
  await page.evaluate('scrollTo(0, 40)');
  control.reporter.base = syntheticReport(30, { lossy: 20 });
  await waitForText(page, '#hosts tr:first-child', new RegExp(`^${moved}worker, 3.0.1lossy`));
  assert.deepEqual(await page.locator('#hosts :focus').allInnerTexts(), [moved]);
  assert.equal(await page.evaluate('getSelection().toString()'), 'shop-3.weave.local');
  assert.equal(await page.locator('#details h2').textContent(), selected);
  assert.equal(await page.locator('#pair').textContent(), pair);
  assert.equal(await page.evaluate('scrollY'), 40);

  await page.route('**/overview', (route) => route.fulfill({ body: 'not JSON' }));
  await waitForText(page, 'h1', 'The router is not responding');
  await page.getByRole('searchbox').fill(selected);
  assert.equal(await page.locator('#hosts tr').count(), 1);
  assert.match((await page.locator('h1').textContent()) ?? '', /^The router is not responding/);
  assert.match(await page.title(), /^The router is not responding/);
  const filter = "getComputedStyle(document.querySelector('.columns')).filter";
  assert.equal(await page.evaluate(filter), 'grayscale(1)');
  assert.deepEqual(errors, []);
});

test('the dashboard shows markup in names as text, and its policy blocks inline scripts', async (t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  const { page, errors } = await openSyntheticNetwork(t, program, 8, { lossy: 6 });
  const name = '<img src=x onerror=alert(1)>';
  // The page polls until the test ends, so a request from the handler could outlast the server.
  const original = await page.evaluate<string>("fetch('overview').then((reply) => reply.text())");
  const json: NetworkOverview = {
    ...(JSON.parse(original.replaceAll(nicknameOf(6), name)) as NetworkOverview),
    rules: [{ rule: name, origin: name, unmatchedReason: name, level: 'warning' }],
    dockerNetworks: [{ name, subnet: '10.48.0.0/24', hosts: [name], containers: [name] }],
    denied: [{ host: 0, text: name, packets: 1 }],
    routes: [{ network: '192.0.2.0/24', gateways: [name], notes: [name] }],
    flows: [{ from: name, to: name, service: 'tcp/80', bytesPerSecond: 1 }],
    groups: [{ group: '239.0.0.1', from: [name], to: [name] }],
  };
  await page.route('**/overview', (route) => route.fulfill({ json }));
  await page.reload();
  await page.locator('#hosts').getByText(name).click();
  for (const id of [
    'problems',
    'map',
    'details',
    'workloads',
    'rules',
    'denied',
    'networks',
    'routes',
    'flows',
    'groups',
  ]) {
    await waitForText(page, `#${id}`, name);
  }
  assert.equal(await page.locator('img').count(), 0);
  await assertAccessible(page, 'all tables');
  assert.equal(errors.join('\n'), '');
  await assert.rejects(page.addScriptTag({ content: 'window.hasRun = true' }));
  assert.match(errors.join('\n'), /Content Security Policy/);
});
