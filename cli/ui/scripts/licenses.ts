import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Plugin } from "vite";

export const LICENSES = "licenses.txt";

/** The comment at the top of a file. */
function notice(file: string): string {
  const lines = readFileSync(file, "utf8").split("\n");
  const end = lines.findIndex((line) => !line.startsWith("//"));
  return lines
    .slice(0, end)
    .map((line) => line.slice("// ".length))
    .join("\n");
}

/** Completes Vite's list of licenses. `@bufbuild/protobuf` has no license file; its notices are in its sources. */
export function protobufNotices(): Plugin {
  return {
    name: "protobuf-notices",
    writeBundle({ dir = "" }) {
      const sources = ["create.js", "wire/varint.js"].map((file) => `node_modules/@bufbuild/protobuf/dist/esm/${file}`);
      const notices = [...sources.map(notice), readFileSync("../../LICENSE", "utf8").trimEnd()].join("\n\n");
      const list = readFileSync(join(dir, LICENSES), "utf8");
      const completed = list.replace(/^## @bufbuild\/protobuf .*$/m, (heading) => `${heading}\n\n${notices}`);
      if (completed === list) this.error(`${LICENSES} doesn't list @bufbuild/protobuf`);
      writeFileSync(join(dir, LICENSES), completed);
    },
  };
}
