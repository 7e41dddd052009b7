package folio.benches.client;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;

/**
 * Applies loads with Pulsar's Java client at its default settings, for {@code benches/pulsar/compare}.
 *
 * <p>One process serves all runs, so that it is compiled only once. Each line of its input is a {@link Load}. Its
 * output lines start with {@code @}, which tells them apart from the client's log: {@code @mark} at the start and the
 * end of the measurement, and then {@code @passed} with the figures, or {@code @failed}.
 */
public final class Generator {
    private Generator() {}

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String figures;
            try (var run = new Run(Load.parse(line))) {
                figures = run.measure();
            } catch (Exception error) {
                error.printStackTrace();
                System.out.println("@failed " + error.toString().replace('\n', ' '));
                continue;
            }
            System.out.println("@passed " + figures);
        }
    }
}
