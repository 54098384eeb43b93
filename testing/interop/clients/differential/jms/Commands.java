import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.function.Function;

/** Answers the commands of the differential tests, which testing/interop/src/differential/side.rs describes. */
final class Commands {
    private static final Map<String, Application> APPLICATIONS = new ConcurrentHashMap<>();
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    private final Function<String, Application> newApplication;

    Commands(Function<String, Application> newApplication) {
        this.newApplication = newApplication;
    }

    void serve() throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            System.out.println(answer(JsonParser.parseString(line).getAsJsonObject()));
        }
        System.exit(0);
    }

    private JsonObject answer(JsonObject command) throws InterruptedException {
        List<Future<JsonElement>> results = new ArrayList<>();
        for (JsonElement script : command.getAsJsonArray("scripts")) {
            results.add(THREADS.submit(() -> run(command, script.getAsJsonObject())));
        }

        JsonObject answer = new JsonObject();
        JsonArray observations = new JsonArray();
        try {
            for (Future<JsonElement> result : results) {
                observations.add(result.get());
            }
            answer.add("observations", observations);
        } catch (ExecutionException error) {
            answer.addProperty("error", error.getCause() + " at " + List.of(error.getCause().getStackTrace()));
        }
        return answer;
    }

    private JsonElement run(JsonObject command, JsonObject script) throws Exception {
        String name = script.get("name").getAsString();
        Application application = APPLICATIONS.computeIfAbsent(name, newApplication);
        application.setBroker(command.getAsJsonArray("ports"), command.get("pace").getAsInt(), command.get("lagMs").getAsInt());

        if (command.get("do").getAsString().equals("finish")) {
            APPLICATIONS.remove(name);
            return application.finish();
        }

        JsonArray observations = new JsonArray();
        for (JsonElement step : script.getAsJsonArray("steps")) {
            observations.add(application.run(new Step(step.getAsJsonObject())));
        }
        if (script.get("restartFollows").getAsBoolean()) {
            application.beforeRestart();
        }
        return observations;
    }
}
