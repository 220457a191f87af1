/**
 * Reads the state of `weave.service` from systemd's unit directories. It does not run systemctl,
 * because the router calls this for every status report.
 * Source: systemd.unit(5).
 */
import { existsSync, readdirSync, readFileSync, readlinkSync } from 'node:fs';
import { isWeaveRouterUnit } from '../host-resource-names.ts';

export const SERVICE_UNIT = 'weave.service';
const LOCAL_UNIT_DIR = '/etc/systemd/system';
/** The directories that are searched for the unit file, highest precedence first. */
const UNIT_DIRS = [LOCAL_UNIT_DIR, '/lib/systemd/system', '/usr/lib/systemd/system'];

export interface ServiceUnit {
  /** A `foreign` unit has the same name but starts another program, such as Weave Net 2. */
  readonly state: 'missing' | 'foreign' | 'masked' | 'disabled' | 'enabled';
  /** The path of the unit file, or an empty string if the unit is missing. */
  readonly path: string;
  /** Whether the unit file starts another copy of the router than the installed package does. */
  readonly overridesPackage: boolean;
}

/** The directory in which the packages and `npm start` install the programs. */
export const PACKAGE_HOME = '/usr/lib/weave-net';
/** The directory in which `npm start` tracks its installation. A package removes it. */
export const SOURCE_INSTALLATION_DIR = '/usr/lib/weave-net-source';

/**
 * Returns the state of the unit, or null if systemd does not manage this network namespace.
 * @param root A directory to prepend to the paths. Only tests set it.
 */
export function readServiceUnit(root = ''): ServiceUnit | null {
  if (!existsSync(`${root}/run/systemd/system`) || !inInitialNamespace()) return null;
  const path = UNIT_DIRS.map((dir) => `${root}${dir}/${SERVICE_UNIT}`).find(existsSync);
  if (path === undefined) return { state: 'missing', path: '', overridesPackage: false };
  const text = readFileSync(path, 'utf8');
  if (!isWeaveRouterUnit(text))
    return { state: text === '' ? 'masked' : 'foreign', path, overridesPackage: false };
  const isEnabled = readdirSync(`${root}${LOCAL_UNIT_DIR}`).some(
    (name) =>
      /\.(wants|requires)$/.test(name) &&
      existsSync(`${root}${LOCAL_UNIT_DIR}/${name}/${SERVICE_UNIT}`),
  );
  const overridesPackage =
    existsSync(`${root}${PACKAGE_HOME}/weaver`) &&
    !/^ExecStart=.*\/usr\/(lib\/weave-net|bin)\/weaver\b/m.test(text);
  return { state: isEnabled ? 'enabled' : 'disabled', path, overridesPackage };
}

/**
 * Reports whether this process is in the host's initial network namespace (that of PID 1). systemd
 * starts the router in that namespace.
 */
export function inInitialNamespace(): boolean {
  try {
    return readlinkSync('/proc/self/ns/net') === readlinkSync('/proc/1/ns/net');
  } catch {
    return true;
  }
}
