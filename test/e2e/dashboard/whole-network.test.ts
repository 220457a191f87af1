/**
 * Opens the dashboard of one real router, and checks what it says about the other two. Set
 * `WEAVE_SCREENSHOTS=DIR` to save the screenshots used in docs/status-page/.
 *
 * @suite release
 * @tools chromium iperf3
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import type { NetworkHistory } from '../../../lib/api/network-overview.ts';
import { assertAccessible, openPage, requireBrowser } from '../../support/browser/browser.ts';
import { e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { demoteOtherAdmins, Member, NAMED_ARGS } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { runSync } from '../../support/shell.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;
const SIZES = { wide: { width: 1280, height: 1120 }, phone: { width: 390, height: 1500 } };
const OVERFLOW = 'document.documentElement.scrollWidth - document.documentElement.clientWidth';
const screenshotDir = process.env['WEAVE_SCREENSHOTS'] ?? '';

e2e('the dashboard of one host describes the others', ['iperf3'], async (lab, t) => {
  const program = requireBrowser(t);
  if (program === null) return;
  const { hosts } = switchedHosts(lab, 3, { underlay: '4' });
  const [h1, h2, h3] = hosts as [Host, Host, Host];
  const start = (host: Host, ...args: string[]) =>
    host.startRouter({ password: PASSWORD, args: [...NAMED_ARGS, ...args], peers: [h1.address] });
  const restart = async (host: Host, ...args: string[]): Promise<void> => {
    await host.stopRouter();
    await start(host, ...args);
  };
  for (const host of hosts) await start(host);
  await waitFullMesh(hosts);
  const attach = async (host: Host, name: string, isNamed: boolean, ports: number[] = []) => {
    runSync(['ip', 'netns', 'add', name]);
    lab.onClose(() => runSync(['ip', 'netns', 'delete', name]));
    await host.weaveOk('attach', ...(isNamed ? ['--name', name] : []), name);
    return new Member(lab, name, ports);
  };
  const client = await attach(h1, 'client', false);
  const web = await attach(h2, 'web', true);
  const db = await attach(h3, 'db', true, [5432]);
  lab.start(db.netns, ['iperf3', '-s'], { label: 'iperf3' });
  const { page, errors } = await openPage(t, program, h1.netns);
  const open = () => page.goto('http://127.0.0.1:6782/');
  const see = (selector: string, hasText: string | RegExp) =>
    page.locator(selector, { hasText }).first().waitFor({ state: 'attached' });
  const seeHealthy = () => see('h1', /^All 3 hosts are connected$/);
  const drop = (host: Host, family: string, match: string) =>
    lab.nft(
      host.netns,
      `table ${family} fault { chain c { type filter hook prerouting priority -400; ${match} drop; }; }`,
    );
  /** Resolves to the rate in Mbit/s that the receiver has counted. */
  const transfer = async (from: string, seconds: number): Promise<number> => {
    const argv = ['iperf3', '-J', '-b', '40M', '-t', `${seconds}`, '-c', db.ipv4];
    const { stdout } = await lab.exec(from, argv, { timeoutMs: seconds * 1000 + SOON_MS });
    return JSON.parse(stdout).end.sum_received.bits_per_second / 1e6;
  };
  /** Returns the median of the rates in Mbit/s that each host's row shows during a transfer. */
  const compareRates = async (): Promise<number[]> => {
    const counted = transfer(web.netns, 15);
    const samples = hosts.map((): number[] => []);
    await see('#hosts [data-label=traffic]', 'Mbit/s');
    for (let poll = 0; poll < 3; poll++) {
      await page.waitForResponse('**/overview');
      for (const [at, { nickname }] of hosts.entries()) {
        const row = page.locator('#hosts tr', { hasText: nickname });
        const text = await row.locator('[data-label=traffic]').textContent();
        samples[at]?.push(text?.endsWith('Mbit/s') ? Number.parseFloat(text) : 0);
      }
    }
    const rate = await counted;
    return samples.map((each) => (each.sort((a, b) => a - b)[1] as number) / rate);
  };
  const assertOnlyEndsAreBusy = ([relay = 0, ...ends]: number[]): void => {
    t.diagnostic(`shown rates, relative to the transfer's own: ${relay}, ${ends.join(', ')}`);
    assert.equal(relay, 0);
    // The page counts the headers and the acknowledgements too.
    for (const ratio of ends) assert.ok(ratio > 0.85 && ratio < 1.25, `${ratio}`);
  };

  await t.test('nothing is asked while no user looks', async () => {
    assert.doesNotMatch(await h1.weaveOk('report'), /"survey"/);
  });

  await t.test("a repeated ARP request reveals another host's broken bridge", async () => {
    drop(h3, 'bridge', '');
    const ping = lab.start(client.netns, ['ping', '-q', '-w', '90', db.ipv4], { label: 'ping' });
    await waitFor('the metric', SOON_MS, async () =>
      /^weave_problems\{code="not-delivered".* 1$/m.test((await h1.api('GET', '/metrics')).body),
    );
    ping.kill('SIGTERM');
    await open();
    await see('#problems', /^host3: .*lost at that host's bridge/);
    lab.nft(h3.netns, 'delete table bridge fault');
    await seeHealthy();
    await see('#facts span', /^Encrypted$/);
  });

  await t.test('an open page finds it without any traffic', async () => {
    drop(h2, 'bridge', '');
    await see('h1', /^host2 can't be reached/);
    lab.nft(h2.netns, 'delete table bridge fault');
    await seeHealthy();
  });

  await t.test('a workload without a DNS name has the same name on every host', async () => {
    const { netns, ipv4 } = await attach(h2, 'backup', false);
    await see('#workloads tr', `${netns}host2running${ipv4}`);
    const lists = await Promise.all(hosts.map((host) => host.weaveOk('ps')));
    assert.equal(new Set(lists).size, 1, lists.join('\n'));
    await h3.weaveOk('ping', '--count', '1', netns);
  });

  await t.test('a transfer between the others appears on their rows and their line', async () => {
    const line = see('#map .link title', /^host2 – host3: [34]\d\.\d Mbit/);
    assertOnlyEndsAreBusy(await compareRates());
    await line;
  });

  await t.test('a relayed transfer does not appear on the row of its relay', async () => {
    h2.block(h3);
    h3.block(h2);
    await waitFor('the relay', SOON_MS, () => web.reaches(db.ipv4, 5432));
    assertOnlyEndsAreBusy(await compareRates());
    for (const host of hosts) host.heal();
    await waitFullMesh(hosts, 4 * SOON_MS);
  });

  await t.test('a link that was relayed for a while does not count its traffic again', async () => {
    const readTotal = async (): Promise<number> => {
      const history = JSON.parse((await h1.api('GET', '/history')).body) as NetworkHistory;
      return Object.values(history.hosts)
        .flatMap(({ bytes }) => bytes)
        .reduce<number>((sum, bytes) => sum + (bytes ?? 0), 0);
    };
    const countSamples = () => page.waitForTimeout(11_000);
    await countSamples();
    const before = await readTotal();
    h1.block(h3);
    h3.block(h1);
    await h1.weaveOk('status');
    await see('#hosts tr', /^host3.*relayed/);
    await countSamples();
    for (const host of hosts) host.heal();
    await waitFullMesh(hosts, 4 * SOON_MS);
    await countSamples();
    assert.ok(before > 100e6 && (await readTotal()) - before < 1e6, `${before}`);
  });

  await t.test('a pair without UDP is named', async () => {
    drop(h2, 'ip', `ip saddr ${h3.address} meta l4proto udp`);
    drop(h3, 'ip', `ip saddr ${h2.address} meta l4proto udp`);
    await restart(h3);
    await see('h1', /; there is a problem between host2 and host3$/);
    await see('#problems', /^host2: it reports a problem with its link to host3: .*uses TCP/);
    assert.match(await h1.weaveOk('status'), /^WARNING: .*between host2 and host3$/m);
    for (const { netns } of [h2, h3]) lab.nft(netns, 'delete table ip fault');
  });

  await t.test('an unencrypted link between the others is named', async () => {
    await restart(h2, `--trusted-subnets=${h3.address}/32`);
    await restart(h3, `--trusted-subnets=${h2.address}/32`);
    await see('#facts span', /^Encrypted, except on host2 – host3$/);
    await see('#map .link.plain title', 'host2 – host3');
    assert.match(await h1.weaveOk('trace', 'host2', 'host3'), /reported as NOT encrypted/);
    for (const host of [h2, h3]) await restart(host);
    await seeHealthy();
  });

  await t.test('one card shows who can reach what, and search finds each part', async () => {
    await demoteOtherAdmins(h1, [h2, h3]);
    // The hosts warn for as long as they are given the outdated password.
    for (const host of hosts) {
      await host.stopRouter();
      await host.startRouter({ args: [...NAMED_ARGS, '--resume'] });
    }
    await waitFullMesh(hosts);
    await seeHealthy();
    for (const { nickname } of [h2, h3]) await h1.weaveOk('grant', '--remove', nickname, '*');
    await h1.weaveOk('allow', '--yes', 'web', 'db:5432');
    assert.equal(await web.reaches(db.ipv4, 22), false);
    await see('#roles tr', /^host1adminclosed to workers/);
    await see('#denied tr', /^web -> db tcp\/22host3/);
    await page.getByRole('searchbox').fill('db');
    assert.deepEqual(await page.locator('#roles tr').allTextContents(), ['host3workergrants: db']);
    await see('#rules tr', /^web -> db tcp\/5432active/);
    await page.getByRole('searchbox').fill('');
    await assertAccessible(page, 'the access card');
    assert.doesNotMatch((await h2.api('GET', '/overview')).body, /tcp\/22/, 'a worker is told');
    if (screenshotDir === '') return;
    await h1.weaveOk('allow', '--yes', 'web', 'db:5201');
    const running = transfer(web.netns, 12);
    await page.getByRole('searchbox').blur();
    await see('#hosts [data-label=traffic]', /4\d\.\d Mbit/);
    for (const [name, size] of Object.entries(SIZES)) {
      await page.setViewportSize(size);
      await page.waitForResponse('**/overview');
      await page.screenshot({ path: join(screenshotDir, `three-hosts-${name}.webp`), quality: 85 });
    }
    await running;
  });

  await t.test(
    'a long name wraps on a phone, and a frozen router is not shown as well',
    async () => {
      // This is the longest name that a member can have.
      const name = 'a'.repeat(58);
      await h1.weaveOk('rename', 'host3', name);
      await page.setViewportSize(SIZES.phone);
      await page.locator('#hosts').getByText(name).click();
      await see('#details', name);
      h3.router?.kill('SIGSTOP');
      await see('h1', /does not answer|can't be reached/);
      assert.doesNotMatch(await h1.weaveOk('status'), /^OK/m);
      await see('#problems', name);
      assert.equal(await page.evaluate(OVERFLOW), 0);
      assert.ok(await page.getByText('Refused in the last hour').isVisible());
      await page.keyboard.press('Escape');
      assert.equal(await page.locator('#details').count(), 0);
      h3.router?.kill('SIGCONT');
    },
  );
  // The page has polled while its own router was restarting.
  assert.deepEqual(
    errors.filter((error) => !/Failed to load resource/.test(error)),
    [],
  );
});
