import { Select } from "../../parts/fields";
import { parameter, replaceParameters } from "../../route";

/** The attempt that the URL names, if it exists; otherwise the log follows the latest. */
export function chosenAttempt(latest: number): number | undefined {
  const attempt = Math.trunc(Number(parameter("attempt")));
  return attempt >= 1 && attempt <= latest ? attempt : undefined;
}

export function AttemptSelect({ latest }: { latest: number }) {
  if (latest < 2) return null;
  const attempts = Array.from({ length: latest }, (_, back): [string, string] => [
    `${latest - back}`,
    `Attempt ${latest - back}`,
  ]);
  return (
    <Select
      label="Attempt"
      value={`${chosenAttempt(latest) ?? ""}`}
      options={[["", "Latest attempt"], ...attempts]}
      onChange={(attempt) => replaceParameters({ attempt })}
    />
  );
}
