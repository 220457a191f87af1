/**
 * Tests `weave allow --file`, and how rules and routes appear in `weave allow`, `weave doctor`,
 * `weave events` and the dashboard.
 *
 *   web ── [h1] ── [h2] ── db, evil
 *                    └── LAN 192.168.1.0/24
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import type { NetworkOverview } from '../../../lib/api/network-overview.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { demoteOtherAdmins, Member, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor, waitForProtection } from '../../support/wait.ts';

const PORT = 5432;

/** Runs `weave allow --file` for a file with the given content. */
function runWithFile(host: Host, text: string, ...options: string[]) {
  const path = `${host.folder}/rules.txt`;
  writeFileSync(path, text);
  return host.weave('allow', ...options, '--file', path);
}

const waitForEvent = (host: Host, text: string): Promise<boolean> =>
  waitFor(text, 10_000, async () => (await host.weaveOk('events')).includes(text));

e2e(
  'a rule file replaces all access rules atomically, and a worker can compare it with --check',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    const [h1, h2] = hosts as [Host, Host];
    await startNamed(hosts, { password: PASSWORD });
    await demoteOtherAdmins(h1, [h2]);
    const web = await Member.attach(h1, ['web']);
    const db = await Member.attach(h2, ['db'], [PORT]);
    const evil = await Member.attach(h2, ['evil']);

    const first = '# The database\nnobody db\n';
    const check = await runWithFile(h2, first, '--check');
    assert.deepEqual([check.code, check.stdout], [1, '+ nobody db\n']);
    assert.match((await runWithFile(h2, first)).stderr, /host2 is a worker/);
    assert.equal((await runWithFile(h1, first)).code, 0);
    await waitForProtection(
      'the rule',
      10_000,
      async () => (await runWithFile(h2, first, '--check')).code === 0,
    );
    await waitForProtection(
      'the connection to be blocked',
      10_000,
      async () => !(await evil.reaches(db.ipv4, PORT)),
    );

    const timer = setInterval(() => evil.send(db.ipv4, PORT, 'intrusion'), 2).unref();
    const invalid = await runWithFile(h1, 'any db\nweb api.example.com:443\n');
    assert.equal(invalid.code, 2);
    assert.match(invalid.stderr, /\n {2}line 2: api\.example\.com is not a workload/);
    assert.match((await runWithFile(h1, 'any db\nweb host2:22\n')).stderr, /to host2 .*add --yes/s);
    const second = await runWithFile(h1, `web db:${PORT}\n`);
    assert.equal(
      second.stdout,
      '- nobody db\n+ web db:5432\nThe rules now match the file (1 rule).\n',
    );
    assert.match((await runWithFile(h1, '')).stderr, /contains no rules.*add --yes/s);
    await waitFor('the allowed source', 10_000, () => web.reaches(db.ipv4, PORT));
    clearInterval(timer);
    assert.ok(![...db.heard].includes('intrusion'), SAFETY_VIOLATION);

    const exported = await h2.weaveOk('allow', '--export');
    assert.match((await runWithFile(h1, exported)).stdout, /^The rules already match/);
    await waitForEvent(h2, 'host1 added rule web -> db tcp/5432\n');
  },
);

e2e(
  'access rules that have no effect are reported, and rule changes are logged',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    const [h1, h2] = hosts as [Host, Host];
    await startNamed(hosts, { password: PASSWORD });
    await Member.attach(h1, ['web']);
    const db = await Member.attach(h2, ['db']);
    const printer = lab.addNetns('printer');
    lab.addVethPair({ netns: printer, device: 'lan' }, { netns: h2.netns, device: 'lan' }, 1500);
    lab.ip(h2.netns, ['addr add 192.168.1.2/24 dev lan']);
    lab.sysctl(h2.netns, 'net/ipv4/ip_forward', '1');
    await h2.weaveOk('route', 'add', '192.168.1.0/24');

    const egress = await h1.weave('allow', 'web', 'api.example.com:443');
    assert.deepEqual([egress.code, egress.stdout], [2, '']);
    assert.match(egress.stderr, /Rules restrict incoming traffic only/);
    assert.match(
      await h1.weaveOk('allow', 'web', '198.51.100.7:443'),
      /^\S+ is outside the overlay/,
    );
    const rules = `web db:${PORT}\nweb bd.weave.local\nbackup db\nweb host2:22\nweb 192.168.1.9:631\n`;
    assert.equal((await runWithFile(h1, rules, '--yes')).code, 0);
    await waitForEvent(h2, 'host1 added rule web -> db tcp/5432\n');
    await waitForEvent(h2, 'host1 removed rule web -> 198.51.100.7/32 tcp/443\n');
    await h1.weaveOk('allow', '--remove', 'nobody', '198.51.100.7');
    await waitForEvent(h2, 'host1 removed rule nobody -> 198.51.100.7/32\n');
    await waitForEvent(h1, 'host2 started offering a route to 192.168.1.0/24\n');

    const doctor = (await h2.weave('doctor')).stdout;
    assert.match(doctor, /^warning +rules: the rule web -> bd protects nothing/m);
    assert.match(
      doctor,
      /^ok +rules: the kernel correctly drops .* to 192\.168\.1\.9\/32, db, host2$/m,
    );
    // The list must also show that the probes are not counted as denied traffic.
    assert.match(
      await h2.weaveOk('allow'),
      /\nRules that currently match nothing:\n {2}web -> bd \(.*\)\n {2}backup -> db \(.*\)\n$/,
    );
    assert.match(doctor, /check the target's spelling/);
    const overview = JSON.parse((await h1.api('GET', '/overview')).body) as NetworkOverview;
    assert.match(overview.summary.text, /; there are problems with (routes, )?rules$/);
    assert.deepEqual(overview.routes[0]?.gateways, ['host2']);

    // A namespace that is attached without its name is open, until the advice is followed.
    const { netns } = await Member.attach(h2, []);
    await h1.weaveOk('allow', 'web', netns);
    const naming = await waitFor(
      'the advice',
      20_000,
      async () =>
        /protects nothing.*'weave (attach --name .*)'/.exec(await h2.weaveOk('status'))?.[1],
    );
    await h2.weaveOk(...naming.split(' '));
    assert.doesNotMatch(await h2.weaveOk('status'), /attach --name/);
    await h1.weaveOk('allow', '--remove', '--yes', 'web', netns);

    // Another program's table gives every frame the priority that marks replies, which bypass
    // rules.
    lab.nft(
      h2.netns,
      `table bridge other {
      chain out { type filter hook postrouting priority -300; meta priority set 574e:4e70 accept; }
    }`,
    );
    const bypassed = await h2.weave('doctor');
    assert.equal(bypassed.code, 1);
    for (const address of [db.ipv4, db.ipv6]) {
      assert.ok(
        bypassed.stdout.includes(`FAULT    rules: db (${address}) accepts tcp/5432 from`),
        bypassed.stdout,
      );
    }

    // A host that loses power takes its names with it, but its rules are not typos.
    assert.equal((await h1.weave('trace', 'web', 'bd')).code, 2);
    lab.ip(h2.netns, ['link set eth0 down']);
    await h2.stopRouter('SIGKILL');
    for (const target of ['db', 'host2', db.ipv4]) {
      const { stdout } = await h1.weave('trace', 'web', target);
      assert.match(stdout, /FAULT: no route to host2, which is unreachable/);
    }
    const list = await waitFor('the names to expire', 60_000, async () => {
      const text = await h1.weaveOk('allow');
      return text.includes('db was last seen on host2') ? text : null;
    });
    assert.match(list, /unreachable host:\n( {2}.*\n)* {2}web -> host2 /);
    assert.match(list, /unreachable host:\n( {2}.*\n)* {2}web -> 192\.168\.1\.9\/32 /);
    const status = (await h1.api('GET', '/overview')).body + (await h1.weave('doctor')).stdout;
    assert.doesNotMatch(list + status, /--remove|-> (db|host2|192)[^"\n]* protects nothing/);
    // The absence of a host must not hide a typo.
    assert.match(status, /web -> bd protects nothing, .* \(host2 could not be checked\)/);
    for (const target of ['db', 'host2', db.ipv4]) {
      const { stdout } = await h1.weave('trace', 'web', target);
      assert.match(stdout, /no route to host2, which is unreachable.*\nPolicies: not checked/s);
      const ping = await h1.weave('ping', '--count=1', target);
      assert.match(ping.stdout + ping.stderr, /host2.* the host is unreachable/);
    }
    const unknown = await h1.weave('trace', 'web', 'bd');
    assert.equal(unknown.code, 1);
    assert.match(unknown.stderr, /cannot check whether "bd" exists: .*host2 is unreachable/);
  },
);
