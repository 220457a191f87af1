/**
 * Adds the state of the installation to the status report. The files are read for each report, so
 * that `weave status` is correct immediately after `systemctl enable` or an upgrade.
 */
import { statSync } from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import {
  DEFAULT_CONFIG_PATH,
  findOptionHiddenFromService,
} from '../../lib/api/host-resource-names.ts';
import { PACKAGE_HOME, readServiceUnit, SERVICE_UNIT } from '../../lib/api/io/service-unit.ts';
import type { RouterFeature } from '../../lib/api/router-feature.ts';
import { readOrNull, readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import type { LoadedConfig, StartupAction } from '../options/router-config.ts';
import { assessInstallation, type SettingsCheck } from './installation-problems.ts';
import type { SuccessorProcess } from './successor-process.ts';

interface InstallationDeps {
  readonly runningVersion: string;
  readonly successor: Pick<SuccessorProcess, 'pid' | 'readInstalledVersion'>;
  /** Reads the configuration with the arguments and the environment of this process. */
  readonly readConfig: () => StartupAction;
  /** Reads the configuration without any arguments or environment variables. */
  readonly readSavedConfig: () => StartupAction;
}

/** Reports whether this process belongs to `weave.service`. */
export const isRunByService = (): boolean =>
  readTextOrNull('/proc/self/cgroup')?.includes(`/${SERVICE_UNIT}\n`) ?? false;

export function createInstallationFeature(
  { passwordFile }: LoadedConfig,
  deps: InstallationDeps,
): RouterFeature {
  const { runningVersion, successor } = deps;
  const isService = isRunByService();
  const hasUnit = /weave[^/]*\.service$/m.test(readTextOrNull('/proc/self/cgroup') ?? '');
  let cached: { readonly key: string; readonly check: SettingsCheck } | null = null;
  // Parsing is slow, so repeat it only if a file has changed or may since have been supplied.
  const checkSettings = (): SettingsCheck => {
    const key = [DEFAULT_CONFIG_PATH, passwordFile ?? DEFAULT_CONFIG_PATH]
      .map((path) => readOrNull(() => statSync(path).ctimeMs))
      .join();
    if (cached?.key !== key || cached.check.errors !== null)
      cached = { key, check: compareSettings(deps, isService) };
    return cached.check;
  };
  return {
    report() {
      const { report, problems } = assessInstallation({
        runningVersion,
        installedVersion: successor.readInstalledVersion(),
        isReplacing: successor.pid !== null,
        unit: readOrNull(readServiceUnit),
        isService,
        hasUnit,
        isPackaged: process.execPath.startsWith(`${PACKAGE_HOME}/`),
        checkSettings,
      });
      return { installation: report, problems };
    },
  };
}

function compareSettings(deps: InstallationDeps, isService: boolean): SettingsCheck {
  const own = deps.readConfig();
  // The service may get settings from its unit, such as a credential.
  const atBoot = isService ? own : deps.readSavedConfig();
  return {
    errors: findErrors(atBoot, isService),
    hasUnsavedSettings: !isDeepStrictEqual(listSettings(own), listSettings(atBoot)),
  };
}

function findErrors(action: StartupAction, isService: boolean): string | null {
  if (action.kind === 'exit') return action.stderr.trim().replace(/\s*\n\s*/g, '; ');
  if (action.kind !== 'run' || isService) return null;
  const { args, passwordFile } = action.loaded;
  return findOptionHiddenFromService([...args, `--password-file=${passwordFile ?? ''}`]);
}

/** Returns the settings that must survive a restart, or null if the configuration is invalid. */
function listSettings(action: StartupAction): unknown {
  if (action.kind !== 'run') return null;
  const { options, password, config } = action.loaded;
  return { ...options, 'take-over': null, resume: null, password, peers: config.peers };
}
