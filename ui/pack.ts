// Turns what Vite has written to .out into what the server embeds: ui/dist/*.gz, files.rs, which lists them, and SOURCES,
// by which tests/tidy knows whether they are fresh. The same sources always give the same bytes.
import {mkdirSync, readFileSync, readdirSync, rmSync, statSync, writeFileSync} from 'node:fs'
import {join} from 'node:path'
import {crc32, gzipSync} from 'node:zlib'

/** What the built page depends on, relative to ui/. */
const ROOTS = ['index.html', 'pack.ts', 'package-lock.json', 'package.json', 'slim.ts', 'src', 'tsconfig.json', 'vite.config.ts']

/** Limits in gzipped bytes: up to the first graph, and the whole page. */
const FIRST_BYTES_MAX = 60_000
const ALL_BYTES_MAX = 400_000

/** Chromium then compiles a file beside the main thread while it loads, instead of function by function when each is called first. Of other files most is never called. */
const COMPILED_AT_ONCE = '//# allFunctionsCalledOnLoad\n'

function packed(ui: string, name: string, isRunAtOnce: boolean): Buffer {
  const text = readFileSync(join(ui, '.out/assets', name), 'utf8')
  return gzipSync(isRunAtOnce && name.endsWith('.js') ? COMPILED_AT_ONCE + text : text, {level: 9})
}

/** The named files and all that they import statically. */
function needed(ui: string, names: string[]): Set<string> {
  const all = new Set(names)
  for (const name of all) {
    const text = name.endsWith('.js') ? readFileSync(join(ui, '.out/assets', name), 'utf8') : ''
    for (const [, other] of text.matchAll(/(?:from|import)\s*["'`]\.\/([\w.-]+)["'`]/g)) all.add(other)
  }
  return all
}

export function pack(ui: string): void {
  const dist = join(ui, 'dist')
  rmSync(dist, {recursive: true, force: true})
  mkdirSync(dist)
  const assets = readdirSync(join(ui, '.out/assets')).sort()
  const named = (pattern: RegExp) => needed(ui, assets.filter(name => pattern.test(name)))
  const first = named(/^index-\w+\.js$|\.css$/)
  const editor = named(/^editor-\w+\.js$/)
  let [all, firstBytes] = [0, 0]
  for (const name of assets) {
    const content = packed(ui, name, first.has(name) || editor.has(name))
    all += content.length
    if (first.has(name)) firstBytes += content.length
    console.log(`${String(content.length).padStart(8)} ${name}`)
    writeFileSync(join(dist, `${name}.gz`), content)
  }
  console.log(`${String(all).padStart(8)} bytes in all, packed`)
  console.log(`${String(firstBytes).padStart(8)} bytes up to the first graph`)
  if (all > ALL_BYTES_MAX || firstBytes > FIRST_BYTES_MAX) throw new Error(`The page is too large: at most ${ALL_BYTES_MAX} bytes in all, ${FIRST_BYTES_MAX} up to the first graph`)
  // Vite puts the script and the style sheet in the head, where the bar would wait for them.
  const html = readFileSync(join(ui, '.out/index.html'), 'utf8').replace(/( *<script .*\n)( *<link rel="stylesheet".*\n)([^]*)(?=<\/body>)/, '$3$2$1')
  writeFileSync(join(dist, 'index.html'), html)
  // Preloading lets the editor download alongside the frame's code.
  const more = [...editor].filter(name => !html.includes(name))
  const links = more.map(name => `  <link rel="modulepreload" crossorigin href="./assets/${name}">\n`).join('')
  writeFileSync(join(dist, 'explore.html'), html.replace('</body>', `${links}</body>`))
  const entries = assets.map(name => `    ("${name}", include_bytes!("${name}.gz")),\n`).join('')
  writeFileSync(join(dist, 'files.rs'), `// Written by ui/pack.ts.\n&[\n${entries}]\n`)
  const sources = ROOTS.flatMap(root => filesBelow(ui, root)).filter(path => !path.endsWith('.test.ts'))
  const sums = sources.map(path => `${crc32(readFileSync(join(ui, path))).toString(16).padStart(8, '0')} ${path}\n`)
  writeFileSync(join(dist, 'SOURCES'), sums.join(''))
}

function filesBelow(ui: string, path: string): string[] {
  if (!statSync(join(ui, path)).isDirectory()) return [path]
  return readdirSync(join(ui, path)).sort().flatMap(name => filesBelow(ui, `${path}/${name}`))
}
