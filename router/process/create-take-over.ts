/**
 * Creates the `RouterHandover` object, which performs the handover from a running router. The dry run and
 * the probe connections use the new router's settings.
 */
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { HostFeature } from '../../host/index.js';
import { type HandshakeProbeOptions, probeHandshake } from '../../mesh/io/handshake-probe.js';
import { shouldReuseStoredPeers } from '../peers/choose-start-targets.js';
import { buildHandshakeFeatures } from '../peers/peering.js';
import type { RouterDeps, RouterInstanceContext } from '../run-context.js';
import { RouterHandover } from './take-over.js';

/**
 * The router run that is starting. Both fields change during startup, so they are read on demand.
 */
interface StartingRun {
  readonly context: RouterInstanceContext;
  readonly host: Pick<HostFeature, 'hasBridge'> | null;
}

export function createRouterHandover(
  run: StartingRun,
  processEnv: RouterDeps['processEnv'],
): RouterHandover {
  const { config, env } = run.context;
  return new RouterHandover(config, {
    env,
    dryRun: () => tryDryRun(run, processEnv),
    newPeers: () => newPeers(run.context),
    probe: (address) =>
      probeHandshake(address, buildProbeOptions(run.context), { random: env.random }),
  });
}

/** Returns the reason why this router would fail to start, or null if the dry run succeeds. */
async function tryDryRun(
  { context, host }: StartingRun,
  processEnv: RouterDeps['processEnv'],
): Promise<string | null> {
  const { bridge, dbPrefix, socketPath } = context.config;
  if (host === null || !host.hasBridge()) {
    return `the bridge ${bridge} is not in this process's network namespace; run the new router in the host's namespace`;
  }
  const { dryRunRouter } = await import('./dry-run.js');
  return await dryRunRouter({
    dbPrefix,
    socketPath: socketPath ?? '',
    args: context.args,
    password: context.members.password,
    env: processEnv,
  });
}

/**
 * Returns the configured peers, or an empty list if this run reuses the old router's connection
 * targets.
 */
function newPeers({ config, store }: RouterInstanceContext): readonly string[] {
  const { peers: given, resume } = config;
  const stored = { given: store.state.configuredTargets, targets: store.state.targets };
  return shouldReuseStoredPeers({ given, resume, stored }) ? [] : given;
}

function buildProbeOptions({ config, members }: RouterInstanceContext): HandshakeProbeOptions {
  const password = members.password && parseNetworkPassword(members.password);
  return {
    minVersion: config.minProtocolVersion,
    maxVersion: config.maxProtocolVersion,
    addresses: config.host,
    password,
    extraFeatures: buildHandshakeFeatures(config),
    // Don't require a common cipher if trusted subnets are configured, because traffic within them
    // is not encrypted.
    ciphers: password !== null && config.trustedSubnets.length === 0 ? config.ciphers : null,
  };
}
