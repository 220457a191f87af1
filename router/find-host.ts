/** This host as the other components see it, and the peer name that it has in the network. */
import { formatMac, type Mac } from '../core/mac.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import { readBridgeMac } from '../host/bridge/bridge.js';
import { createHostModules } from '../host/create-host-modules.js';
import { HostNetwork } from '../host/host-network.js';
import type { HostModules } from '../host/linux/host-modules.js';
import { DEFAULT_TAP_NAME } from '../host/linux/interface-names.js';
import { checkOverlap } from '../workloads/addresses/range-overlap.js';
import { Connector } from '../workloads/registry/connect.js';
import { createContainerEngines } from '../workloads/registry/container-engines.js';
import { WeaveAttach } from '../workloads/registry/weave-attach.js';
import { choosePeerName } from './peers/choose-peer-name.js';
import { readSystemIds } from './peers/system-ids.js';
import type { RunContext } from './run-context.js';

export interface Host {
  readonly name: PeerName;
  readonly host: HostNetwork;
  readonly hostModules: HostModules;
  readonly connector: Connector;
  readonly weaveAttach: WeaveAttach;
}

/** Changes nothing on the host. @throws {WeaveError} if the range of addresses is in use there */
export async function findHost(context: RunContext): Promise<Host> {
  const { config, store, env } = context;
  const { bridge, mtu, http, status, ipam, dns, procPath, engineSockets, port } = config;
  const { portSecurity: checksPods, expectNpc, allowsIpv6Routers, trustedSubnets } = config;
  const modules = createHostModules(
    {
      procPath,
      engines: createContainerEngines(
        engineSockets,
        config.kubernetes === null ? undefined : () => podNames(procPath),
      ),
      ipv6Range: ipam?.ipv6Range ?? null,
      bridge,
      mtu,
    },
    env,
  );
  const name = chooseName(context, modules);
  const network = new HostNetwork(
    {
      bridge,
      dockerBridges: config.dockerBridges,
      tapName: DEFAULT_TAP_NAME,
      mtu,
      peerMac: name as number as Mac,
      apiPorts: [http, status].flatMap((one) => (one?.kind === 'tcp' ? [one.port] : [])),
      meshPort: port,
      dnsPort: dns?.listen.port ?? null,
      portSecurity: { checksPods, expectNpc, allowsRouters: allowsIpv6Routers },
      // kube-proxy has to see the answers of pods to others of their node.
      filtersBridge: expectNpc || config.kubernetes?.isSecond === false,
      trustedSubnets,
      exposureStore: {
        // A router that hands over may change them until the last moment.
        read: () => store.state.exposures,
        write: (exposures) => store.update({ exposures: [...exposures] }),
      },
    },
    modules,
  );
  if (ipam !== null) await checkOverlap(ipam, network);
  const connector = new Connector(bridge, { ...modules, portSecurity: network.portSecurity });
  const weaveAttach = new WeaveAttach(connector, modules);
  return { name, host: network, hostModules: modules, connector, weaveAttach };
}

function chooseName({ config, store, env }: RunContext, modules: HostModules): PeerName {
  const { name: option, bridge, hostRoot, nickname } = config;
  const bridgeMac = readBridgeMac(bridge, modules);
  const { name, source } = choosePeerName(
    {
      option,
      bridgeMac: bridgeMac === null ? null : formatMac(bridgeMac),
      stored: store.state.peerName,
      systemIds: readSystemIds(hostRoot),
    },
    env.random,
  );
  env.log.info('our peer name', { peer: formatPeerName(name), nickname, source });
  return name;
}

/** Loaded on nodes of a cluster only. @returns `namespace/name` by the id of the pod's sandbox. */
async function podNames(procPath: string): Promise<ReadonlyMap<string, string>> {
  const { findRuntime } = await import('../kubernetes/runtime/find-runtime.js');
  const { CriClient } = await import('../kubernetes/runtime/cri-client.js');
  const runtime = findRuntime(procPath);
  const sandboxes = runtime === null ? [] : await new CriClient(runtime.socketPath).sandboxes();
  return new Map(sandboxes.map(({ id, namespace, name }) => [id, `${namespace}/${name}`]));
}
