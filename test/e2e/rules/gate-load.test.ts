/**
 * Checks that an admin that is closed to workers passes permitted UDP traffic under load, and
 * through restarts. The home is the admin, and the server a worker.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e } from '../../support/e2e.ts';
import { demoteOtherAdmins, Member, NAMED_ARGS } from '../../support/lab/named-hosts.ts';
import { createPublishedHome, SERVER_ADDRESSES } from '../../support/lab/published-home.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { SETTLE_MS } from '../../support/traffic/packet-sockets.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;

e2e('a closed admin passes whatever is permitted', [], async (lab, t) => {
  const { home, server, client } = await createPublishedHome(lab);
  await demoteOtherAdmins(home, [server]);
  await home.weaveOk('grant', '--remove', 'host2', '*');
  const [quiet, busy, remote] = await Promise.all([
    Member.attach(home, ['quiet']),
    Member.attach(home, ['busy']),
    Member.attach(server, ['remote']),
  ]);
  const open = (netns: string, port = 0, address = '0.0.0.0'): Socket => {
    const socket = createSocket({ type: 'udp4', lookup: (ip, _, done) => done(null, ip, 4) });
    lab.onClose(() => socket.unref());
    return withNetns(`/run/netns/${netns}`, () => socket.on('error', () => {}).bind(port, address));
  };
  const echo = (socket: Socket) =>
    socket.on('message', (data, from) => socket.send(data, from.port, from.address));
  /** Repeats `send` for each socket until that socket has received a datagram. */
  const reachAll = async (what: string, sockets: Socket[], send: (socket: Socket) => void) => {
    const waiting = new Set(sockets);
    for (const socket of sockets) socket.once('message', () => waiting.delete(socket));
    const hasReachedAll = (): boolean => {
      for (const socket of waiting) send(socket);
      return waiting.size === 0;
    };
    await waitFor(what, SOON_MS, hasReachedAll, 10);
  };

  // Each viewer sends only at the start, and then listens.
  const camera = echo(open(remote.netns, 5004));
  const viewers = Array.from({ length: 100 }, () => open(quiet.netns));
  await reachAll('the camera', viewers, (each) => each.send('play', 5004, remote.ipv4));
  const assertStreamsFlow = () =>
    reachAll('the streams', viewers, (each) => camera.send('v', each.address().port, quiet.ipv4));

  await t.test("one workload's flows do not displace another's", async () => {
    // The viewers' flows must be the oldest, even in whole seconds.
    await holdFor(1000);
    const sink = open(remote.netns, 7);
    const askers = Array.from({ length: 500 }, () => open(busy.netns));
    lab.nft(
      remote.netns,
      'table ip t { chain c { type filter hook input priority 0; udp dport > 9999 drop; }; }',
    );
    for (let port = 10_000; port < 10_200; port++) {
      for (const asker of askers) asker.send('?', port, remote.ipv4);
      // This keeps the queues short, so that the router sees every flow.
      await reachAll('the sink', [sink], () => askers[0]?.send('?', 7, remote.ipv4));
    }
    await assertStreamsFlow();
  });

  await t.test('a one-way stream survives a take-over, a restart and a crash', async () => {
    const options = { args: [...NAMED_ARGS, '--resume'] };
    const first = home.router ?? assert.fail();
    home.spawnRouter({ args: [...options.args, '--take-over'] });
    await first.ended;
    await assertStreamsFlow();
    for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
      await home.stopRouter(signal);
      await home.startRouter(options);
      await assertStreamsFlow();
    }
    let hasLeaked = false;
    open(quiet.netns, 514).on('message', () => {
      hasLeaked = true;
    });
    camera.send('unasked', 514, quiet.ipv4);
    await holdFor(SETTLE_MS);
    assert.equal(hasLeaked, false, SAFETY_VIOLATION);
  });

  await t.test("thousands of clients reach a workload's published port 53", async () => {
    echo(open(quiet.netns, 53));
    lab.ip(client, ['route add local 11.0.0.0/8 dev lo']);
    lab.ip(server.netns, ['route add 11.0.0.0/8 via 203.0.113.7']);
    await home.weave('publish', 'host2:53/udp', 'quiet:53');
    for (let batch = 0; batch < 60; batch++) {
      const clients = Array.from({ length: 100 }, (_, at) =>
        open(client, 0, `11.0.${batch}.${at + 1}`),
      );
      await reachAll('answers', clients, (each) => each.send('?', 53, SERVER_ADDRESSES[4]));
      await Promise.all(clients.map((each) => once(each.close(), 'close')));
    }
    assert.doesNotMatch(await home.weaveOk('status'), /remember/);
  });
});
