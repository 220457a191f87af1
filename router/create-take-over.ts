/**
 * Creates the `RouterTakeOver` object that lets this process replace a running router. Before the
 * take-over, the new settings are checked in two ways: by starting a temporary test router (a dry
 * run), and by making test connections to peers. This file provides both checks.
 */

import type { HostFeature } from '../host/index.js';
import { isUnprivilegedRelay } from '../lib/core/io/router-requirements.js';
import { type HandshakeProbeOptions, probeHandshake } from '../mesh/io/handshake-probe.js';
import type { RouterDeps, RouterInstanceContext } from './instance-context.js';
import { shouldReuseStoredPeers } from './peers/choose-initial-peers.js';
import { chooseMinProtocolVersion } from './peers/min-protocol-version.js';
import { buildHandshakeFeatures } from './peers/peer-connection-service.js';
import { RouterTakeOver } from './upgrade/take-over.js';

/**
 * The router instance that is starting up. Both fields are reassigned during startup, so read them
 * when needed instead of keeping a copy.
 */
interface StartingInstance {
  readonly context: RouterInstanceContext;
  readonly host: Pick<HostFeature, 'hasBridge'> | null;
}

export function createRouterTakeOver(
  run: StartingInstance,
  { processEnv, kubernetes }: Pick<RouterDeps, 'processEnv' | 'kubernetes'>,
): RouterTakeOver {
  const { config, env } = run.context;
  let probeOptions: HandshakeProbeOptions | null = null;
  return new RouterTakeOver(config, {
    env,
    dryRun: () => tryDryRun(run, processEnv),
    // The node list is not a setting that could be wrong, and its nodes may all be behind NAT.
    newPeers: () => (kubernetes?.connectsToNodes ? [] : newPeers(run.context)),
    probePeer: (address) => {
      probeOptions ??= buildProbeOptions(run.context);
      return probeHandshake(address, probeOptions, { random: env.random });
    },
  });
}

/**
 * Tests the new settings by starting a temporary, isolated router. Returns null if that router
 * becomes ready. Otherwise returns a message that explains the failure.
 */
async function tryDryRun(
  { context, host }: StartingInstance,
  processEnv: RouterDeps['processEnv'],
): Promise<string | null> {
  const { bridge, dbPrefix, socketPath } = context.config;
  if (host === null || !host.hasBridge()) {
    return `the bridge ${bridge} is not in this process's network namespace; run the new router in the host's namespace`;
  }
  if (isUnprivilegedRelay()) {
    context.env.log.info('skipping the dry run, which needs CAP_SYS_ADMIN');
    return null;
  }
  const { dryRunRouter } = await import('./upgrade/dry-run.js');
  return await dryRunRouter({
    dbPrefix,
    socketPath: socketPath ?? '',
    args: context.args,
    password: context.members.configuredPassword,
    env: processEnv,
  });
}

/**
 * Returns the configured peers if they differ from the peers that the running router was configured
 * with. Returns an empty list if this process will reuse the running router's peers.
 */
function newPeers({ config, store }: RouterInstanceContext): readonly string[] {
  const { peers: given, resume: shouldResume } = config;
  const stored = { given: store.state.configuredTargets, targets: store.state.targets };
  return shouldReuseStoredPeers({ given, shouldResume, stored }) ? [] : given;
}

function buildProbeOptions({ config, members }: RouterInstanceContext): HandshakeProbeOptions {
  const password = members.peekCredentials();
  return {
    minVersion: chooseMinProtocolVersion(config, password?.psk ?? null),
    maxVersion: config.maxProtocolVersion,
    sourceAddresses: config.host,
    password,
    extraFeatures: buildHandshakeFeatures(config),
    // The probe normally checks that the peer supports one of the configured ciphers. Skip that
    // check if traffic may be unencrypted anyway: without a password, or within trusted subnets.
    ciphers: password !== null && config.trustedSubnets.length === 0 ? config.ciphers : null,
  };
}
