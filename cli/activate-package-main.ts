/**
 * The last step of installing a package or a clone on a host that runs systemd. It replaces the
 * running router with the installed one, and exits with 1 if that fails, so that the package
 * manager reports the failure. It does not start a router that was stopped or never launched.
 */
import { spawnSync } from 'node:child_process';
import { setTimeout as sleep } from 'node:timers/promises';
import { createHttpTransport } from '../lib/api/io/http-transport.ts';
import { readServiceUnit, SERVICE_UNIT } from '../lib/api/io/service-unit.ts';
import { listCandidateApiAddresses } from '../lib/api/router-address.ts';
import { RouterClient } from '../lib/api/router-client.ts';
import type { RouterStatusReport } from '../lib/api/status-report.ts';
import { readPackageVersion } from '../lib/core/io/package-file.ts';

/** Longer than the checks of a take-over can last; see router/upgrade/. */
const UPGRADE_TIMEOUT_MS = 180_000;
const POLL_MS = 200;

const version = readPackageVersion(import.meta.url);
const router = new RouterClient(createHttpTransport(listCandidateApiAddresses(null, {})));
const fetchReport = (): Promise<RouterStatusReport | null> => router.report().catch(() => null);

const systemctl = (...args: string[]): boolean =>
  spawnSync('systemctl', [...args, SERVICE_UNIT], { stdio: 'inherit' }).status === 0;

function showUnit(property: string): string {
  const args = ['show', '--value', `--property=${property}`, SERVICE_UNIT];
  return spawnSync('systemctl', args, { encoding: 'utf8' }).stdout.trim();
}

/** Makes the service's router start its successor, and returns whether that has taken over. */
async function upgradeService(): Promise<boolean> {
  if (!systemctl('reload')) return false;
  const deadlineMs = performance.now() + UPGRADE_TIMEOUT_MS;
  while (performance.now() < deadlineMs && showUnit('ActiveState') !== 'failed') {
    await sleep(POLL_MS);
    const report = await fetchReport();
    // No router responds for a moment during the take-over.
    if (report === null) continue;
    if (report.version !== version) {
      if (report.installation?.isReplacing !== true) return false;
    } else if (showUnit('MainPID') === `${report.pid}`) return true;
  }
  return false;
}

/** Starts the service, which takes over from the running router, and enables it. */
function adoptRouter(): boolean {
  if (systemctl('start')) return systemctl('enable', '--quiet');
  // Stop the unit, or systemd would keep trying to restart it.
  systemctl('stop');
  return false;
}

/** Returns false if the installed router should be running, but is not. */
async function activate(): Promise<boolean> {
  const unit = readServiceUnit();
  if (unit === null || unit.state === 'foreign') return true;
  const report = await fetchReport();
  const state = showUnit('ActiveState');
  const isService = report !== null && showUnit('MainPID') === `${report.pid}`;
  const mayReplace =
    unit.state !== 'masked' &&
    !unit.overridesPackage &&
    (report === null || isService || report.installation?.isAdoptable === true);
  if (!mayReplace) {
    if (report !== null && (!isService || report.version !== version))
      console.log("Warning: the running router was not replaced; run 'weave doctor' to see why.");
    return true;
  }
  if (isService && report.version !== version) return await upgradeService();
  // Unlike a restart, a reload checks the configuration while the router is still running.
  if (isService)
    return process.argv[2] !== '--restart' || (systemctl('reload') && systemctl('restart'));
  if (report !== null) {
    console.log('Moving the running router to weave.service, which starts it at boot.');
    return adoptRouter();
  }
  if (state === 'inactive' || state === 'deactivating') return true;
  // The service is failing, or its API is not at the default address.
  return systemctl('reset-failed') && systemctl('restart');
}

const since = `--since=@${Math.floor(Date.now() / 1000)}`;
if (!(await activate())) {
  const errors = ['--identifier=weave', '--priority=err', '--lines=5', '--output=cat', since];
  spawnSync('journalctl', [...errors, '--quiet', '--no-pager'], { stdio: ['ignore', 2, 2] });
  const report = await fetchReport();
  const running = report === null ? 'No router responds' : `${report.version} is still running`;
  console.error(
    `Weave Net ${version} is installed, but failed to start. ${running}.\n` +
      "Run 'weave doctor', correct the cause, and install it again.",
  );
  process.exitCode = 1;
}
