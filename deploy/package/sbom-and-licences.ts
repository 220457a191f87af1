/**
 * Generates the CycloneDX software bill of materials (SBOM) and the licence file for the packaged
 * executables.
 */
import { execFileSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { arch } from 'node:os';
import { join } from 'node:path';
import { type Architecture, NODE_RUNTIME } from './executables.ts';

export const SBOM_AND_LICENCE_FILES = ['sbom.cdx.json', 'licenses.txt'] as const;

export const LICENCE_FILE = /^(licen[cs]e|copying|notice)/i;
/** The Python package that provides the source of libaegis. */
const CIPHER = 'pyaegis';
/** esbuild is needed only when running from a source checkout, and is not packaged. */
export const BUILD_TOOL = /^@?esbuild\b/;

interface SbomComponent {
  'bom-ref': string;
  name: string;
  version: string;
  [field: string]: unknown;
}

interface Sbom {
  metadata: { component: SbomComponent };
  components: SbomComponent[];
  dependencies: { ref: string; dependsOn: string[] }[];
}

interface BundledSoftware {
  readonly name: string;
  readonly version: string;
  readonly license: string | undefined;
  readonly directory: string;
}

/**
 * Writes the SBOM and the licence file.
 * @param root The project root.
 * @param directory The output directory, which contains the executables.
 * @param node The directory of the npm package that provides Node.
 */
export function writeSbomAndLicences(
  root: string,
  directory: string,
  architecture: Architecture,
  node: string,
): void {
  const parts = [...runtimePackages(root), ...aegisComponent(root, architecture)];
  // The component list describes the npm packages installed on this machine. When building for
  // another architecture, rename koffi's native package to match the target. No other package name
  // depends on the architecture.
  const forTarget = (text: string): string =>
    text.replaceAll(`koffi-linux-${arch()}`, `koffi-linux-${architecture}`);
  const sbom = JSON.stringify(buildSbom(root, parts, architecture !== arch()), null, 1);
  writeFileSync(join(directory, SBOM_AND_LICENCE_FILES[0]), `${forTarget(sbom)}\n`);
  const licence = readFileSync(join(node, 'LICENSE'), 'utf8').trim();
  const texts = parts.map((part) => {
    const title = `${part.name} ${part.version} (${part.license ?? 'see below'})`;
    return `==== ${title}\n\n${readLicence(part)}\n`;
  });
  writeFileSync(
    join(directory, SBOM_AND_LICENCE_FILES[1]),
    forTarget([`==== Node.js ${NODE_RUNTIME.version} (MIT)\n\n${licence}\n`, ...texts].join('\n')),
  );
}

interface LockedPackage {
  readonly version: string;
  readonly integrity: string;
  readonly license?: string;
  readonly dev?: boolean;
}

/** Returns the packages in package-lock.json by directory, such as `node_modules/zod`. */
export const readLockedPackages = (root: string): Record<string, LockedPackage> =>
  JSON.parse(readFileSync(join(root, 'package-lock.json'), 'utf8')).packages;

/** Returns the npm packages needed at runtime, excluding optional packages for other platforms. */
function runtimePackages(root: string): BundledSoftware[] {
  const packages = readLockedPackages(root);
  return Object.entries(packages).flatMap(([path, { version, license, dev }]) => {
    const name = path.replace(/^.*node_modules\//, '');
    const directory = join(root, path);
    const isInside = path !== '' && dev !== true && !BUILD_TOOL.test(name) && existsSync(directory);
    return isInside ? [{ name, version, license, directory }] : [];
  });
}

/** Returns the libaegis component, or an empty list if libaegis.sh did not build it. */
function aegisComponent(root: string, architecture: Architecture): BundledSoftware[] {
  const directory = join(root, 'dist/aegis');
  if (!existsSync(join(directory, `${architecture}.so`))) return [];
  const about = readFileSync(join(directory, 'PKG-INFO'), 'utf8');
  const version = /^Version: (.*)$/m.exec(about)?.[1] ?? '';
  return [{ name: CIPHER, version, license: 'MIT', directory }];
}

/**
 * Builds the SBOM.
 * @param isCrossBuild Whether the package is for a different architecture than this machine's. If
 *   so, the hashes of the locally installed koffi binary are omitted.
 */
function buildSbom(root: string, parts: readonly BundledSoftware[], isCrossBuild: boolean): Sbom {
  const args = ['sbom', '--sbom-format', 'cyclonedx', '--sbom-type', 'application'];
  const text = execFileSync('npm', [...args, '--omit', 'dev', '--package-lock-only'], {
    cwd: root,
    encoding: 'utf8',
    maxBuffer: 64 * 1024 ** 2,
  });
  const { metadata, components, dependencies, ...head } = JSON.parse(text) as Sbom;
  const inside = new Set(parts.map(({ name, version }) => `${name}@${version}`));
  const own = metadata.component['bom-ref'];
  const isKept = (ref: string): boolean => ref === own || inside.has(ref);
  const { version } = NODE_RUNTIME;
  const node: SbomComponent = {
    'bom-ref': `node@${version}`,
    type: 'platform',
    name: 'node',
    version,
    purl: `pkg:generic/node@${version}`,
    licenses: [{ license: { id: 'MIT' } }],
  };
  const ciphers = parts
    .filter(({ name }) => name === CIPHER)
    .map(({ name, version: own }) => ({
      'bom-ref': `${name}@${own}`,
      type: 'library',
      name,
      version: own,
      purl: `pkg:pypi/${name}@${own}`,
      licenses: [{ license: { id: 'MIT' } }],
    }));
  return {
    ...head,
    // Override the name, which npm derives from the directory.
    metadata: { ...metadata, component: { ...metadata.component, name: 'weave-net' } },
    components: [
      node,
      ...ciphers,
      ...components
        .filter((component) => isKept(component['bom-ref']))
        .map((component) =>
          isCrossBuild && component.name.includes('koffi-linux-')
            ? { ...component, hashes: [] }
            : component,
        ),
    ],
    dependencies: dependencies
      .filter(({ ref }) => isKept(ref))
      .map(({ ref, dependsOn }) => ({ ref, dependsOn: dependsOn.filter(isKept) })),
  };
}

/**
 * Returns a package's licence text. Throws if the package declares no licence, because such a
 * package must not be shipped.
 */
function readLicence({ name, license, directory }: BundledSoftware): string {
  const file = readdirSync(directory).find((entry) => LICENCE_FILE.test(entry));
  if (file !== undefined) return readFileSync(join(directory, file), 'utf8').trim();
  if (license === undefined) throw new Error(`${name} does not declare a licence`);
  return `Licence: ${license}`;
}
