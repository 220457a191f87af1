/**
 * Tests that the router starts, and reports the problem, when its ports and sockets (OFFERS) are in
 * use or its state files (StateFileName) are unusable.
 *
 *   w ── [h1], with another program listening on each address
 *
 * @tools systemd-analyze
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync, symlinkSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import {
  OPTIONAL_LISTENERS,
  type OptionalListenerName,
} from '../../../lib/core/io/optional-listeners.ts';
import { WEAVER } from '../../support/bundles.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { FakeEngine } from '../../support/fakes/engine.ts';
import { asService } from '../../support/lab/as-service.ts';
import { type Host, ownRouter, type RouterKind } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 30_000;
const RANGE = ['--ipalloc-range', '10.36.0.0/16'];

/** Script that listens on the given ports and sockets, but never responds. */
const SILENT = `
  const [tcp, udp, unix] = JSON.parse(process.argv[1]);
  for (const at of [...tcp.map((port) => ({ port, host: '127.0.0.1' })), ...unix]) {
    require('net').createServer((socket) => socket.on('error', () => {})).listen(at);
  }
  for (const port of udp) require('dgram').createSocket('udp4').bind(port);`;

const logOf = (host: Host): string => readFileSync(host.router?.logPath ?? '', 'utf8');

e2e(
  'the router starts even if other programs are using its optional ports and sockets',
  [],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const at = (name: string): string => join(h1.folder, name);
    const engine = await FakeEngine.start(at('docker.sock'));
    t.after(() => engine.close());
    const ports = { 'http-addr': 6784, 'status-addr': 6782, 'metrics-addr': 6786 };
    const sockets = {
      socket: h1.socketPath,
      'plugin-mesh-socket': at('p1'),
      'plugin-socket': at('p2'),
    };
    // The policy metrics port is tested in test/e2e/kubernetes/node.test.ts.
    const others = { discovery: 6785, 'npc-metrics-addr': '' };
    const all: Record<OptionalListenerName, unknown> = { ...ports, ...sockets, ...others };
    const taken = [Object.values(ports), [6785], Object.values(sockets)];
    const argv = [process.execPath, '-e', SILENT, JSON.stringify(taken)];
    const program = lab.start(h1.netns, argv, { label: 'another program' });
    await waitFor('the conflicting process to listen', DEADLINE_MS, async () => {
      return (await lab.exec(h1.netns, ['ss', '-Hltn'])).stdout.includes(':6786');
    });
    const args = [
      ...[...RANGE, `--docker-api=${at('docker.sock')}`],
      ...['--metrics-addr=127.0.0.1:6786', '--discovery=multicast'],
      ...[`--plugin-mesh-socket=${at('p1')}`, `--plugin-socket=${at('p2')}`],
    ];
    h1.spawnRouter({ password: PASSWORD, args });
    await waitFor('the router to start', DEADLINE_MS, () => /ready$/m.test(logOf(h1)));
    const missing = (Object.keys(all) as OptionalListenerName[]).filter(
      (option) => option !== 'npc-metrics-addr',
    );
    for (const option of missing) {
      assert.match(
        logOf(h1),
        new RegExp(`failed to start the ${OPTIONAL_LISTENERS[option]}: .*--${option}`),
        option,
      );
    }
    program.kill('SIGKILL');
    await waitFor('the port conflict to clear', DEADLINE_MS, async () => {
      const { body } = await h1.api('GET', '/status');
      return body.includes('Service: router') && !body.includes('stop the conflicting program');
    });
    await h1.weaveOk('attach', lab.addNetns('w'));
  },
);

const KINDS: Readonly<Record<string, (path: string) => void>> = {
  folder: (path) => mkdirSync(path),
  pipe: (path) => execFileSync('mkfifo', [path]),
  device: (path) => symlinkSync('/dev/zero', path),
  'huge file': (path) => {
    writeFileSync(path, '');
    truncateSync(path, 3e9);
  },
};

e2e(
  'the router starts even if a state file is oversized or is a directory, FIFO or device',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const files = Object.values(StateFileName);
    for (const [kind, make] of Object.entries(KINDS)) {
      const prefix = join(h1.folder, kind.replace(' ', '-'));
      for (const file of files) make(`${prefix}${file}`);
      await h1.startRouter({ password: PASSWORD, args: [...RANGE, '--db-prefix', prefix] });
      for (const file of files) {
        assert.match(
          logOf(h1),
          new RegExp(`state is unusable.*${prefix}${file} `),
          `${kind} ${file}`,
        );
      }
      await h1.weaveOk('attach', lab.addNetns(prefix.slice(-4)));
      await h1.stopRouter();
    }
    // A dangling symlink is fatal, because the state may be on an unmounted disk and the router
    // must not take a new identity.
    const prefix = join(h1.folder, 'link-');
    symlinkSync('/mnt/nowhere/state', `${prefix}${StateFileName.router}`);
    await h1.spawnRouter({ args: ['--db-prefix', prefix] }).ended;
    assert.match(
      logOf(h1),
      /link-state\.json is a symlink to a file that does not exist; mount its file system/,
    );
  },
);

e2e(
  'the router keeps running when /etc/hosts or resolv.conf is not a regular file',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    h1.givesGateway = true;
    const kinds = { ...KINDS, link: (path: string) => symlinkSync('/etc/real', path) };
    for (const [index, [kind, make]] of Object.entries(kinds).entries()) {
      const root = join(h1.folder, `root${index}`);
      const name = lab.addNetns(`w${index}`);
      for (const folder of [`etc/netns/${name}`, `run/netns/${name}`]) {
        mkdirSync(join(root, folder), { recursive: true });
      }
      writeFileSync(join(root, 'etc/real'), '');
      for (const file of ['hosts', 'resolv.conf', `netns/${name}/resolv.conf`]) {
        make(join(root, 'etc', file));
      }
      const args = [...RANGE, '--no-expose=false', `--host-root=${root}`];
      await h1.startRouter({
        password: PASSWORD,
        args: [...args, `--resolv-conf=${root}/etc/resolv.conf`],
      });
      await h1.weaveOk('attach', name);
      await waitFor(`/etc/hosts as a ${kind}`, DEADLINE_MS, async () =>
        kind === 'link'
          ? readFileSync(join(root, 'etc/real'), 'utf8').includes('host1.weave.local')
          : /\/etc\/hosts .* cannot be written/.test(await h1.weaveOk('status')),
      );
      await h1.stopRouter();
    }
  },
);

/** Runs the router with fsync failing, as it can on CIFS and 9p. */
const withoutSync: RouterKind = {
  argv: (host, options) => {
    const argv = ownRouter.argv(host, options);
    const start = asService(host.lab.folder, ['fsync', 'fdatasync']);
    return [...start, ...argv.slice(argv.indexOf(WEAVER))];
  },
  env: ownRouter.env,
};

e2e('addresses can be allocated on a file system that does not support fsync', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1, { kinds: [withoutSync] }).hosts as [Host];
  await h1.startRouter({ password: PASSWORD, args: RANGE });
  await h1.weaveOk('attach', lab.addNetns('w'));
  assert.doesNotMatch(await h1.weaveOk('status'), /saved/);
});
