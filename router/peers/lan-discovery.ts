/**
 * Implements `--discovery multicast`, which finds routers on the local network and connects to
 * them.
 */

import type { HostContext, MeshContext } from '../../host/context.ts';
import { isWorkloadInterface } from '../../host/index.ts';
import { openOptionalListener } from '../../lib/core/io/optional-listeners.ts';
import { LanDiscoverySockets } from '../../mesh/io/lan-discovery-sockets.ts';
import { deriveLanAnnouncementKey } from '../../mesh/lan/lan-announcement.ts';
import { MulticastDiscovery } from '../../mesh/lan/multicast-discovery.ts';
import type { RouterContext } from '../context.ts';

export async function startLanDiscovery(
  { config, env, scope, localPeer, membershipStore }: RouterContext & HostContext,
  { mesh, runner }: Pick<MeshContext, 'mesh' | 'runner'>,
): Promise<void> {
  const { clock, random, log } = env;
  const hmacKey = deriveLanAnnouncementKey(membershipStore.members?.psk ?? null);
  const discovery = new MulticastDiscovery(
    { name: localPeer, port: config.port, hmacKey },
    { random, isKnown: (peer) => mesh.canReach(peer) },
    clock.nowMs(),
  );
  const sockets = new LanDiscoverySockets({
    onDatagram: (bytes, source) => {
      discovery.handleDatagram(bytes, source, clock.nowMs());
      drainActions();
    },
    isExcluded: (name) => isWorkloadInterface(name, config),
    log,
  });
  let timer: NodeJS.Timeout | undefined;

  function drainActions(): void {
    for (let action = discovery.pollAction(); action !== null; action = discovery.pollAction()) {
      if (action.type === 'announce') sockets.send(action.bytes);
      else if (action.type === 'forget') runner.forget([action.text]);
      else {
        log.info('discovered a router on the local network', { address: action.item.text });
        runner.connect([action.item], false);
      }
    }
  }

  function tick(): void {
    discovery.handleTimeout(clock.nowMs(), clock.wallMs());
    drainActions();
    timer = setTimeout(tick, Math.max(0, discovery.nextTimeoutMs() - clock.nowMs()));
  }

  runner.addCounters(() => discovery.counters);
  await openOptionalListener('discovery', () => sockets.open().then(tick), env);
  scope.add('LAN discovery', () => {
    clearTimeout(timer);
    sockets.close();
  });
}
