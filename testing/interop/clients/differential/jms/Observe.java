import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import java.util.List;
import javax.transaction.xa.XAException;

/** Turns what an application sees into values that are equal on brokers that behave alike. */
final class Observe {
    static final JsonElement OK = new JsonPrimitive("ok");
    static final JsonElement SKIPPED = new JsonPrimitive("skipped");
    static final String DUPLICATE_ID = "_AMQ_DUPL_ID";

    static JsonObject message(Message message) throws JMSException {
        JsonObject seen = new JsonObject();
        String body = message.getBody(String.class);
        if (body != null && body.endsWith(".")) {
            seen.addProperty("length", body.length());
            body = body.replace(".", "");
        }
        seen.addProperty("body", body);
        seen.addProperty("priority", message.getJMSPriority());
        seen.addProperty("persistent", message.getJMSDeliveryMode() == DeliveryMode.PERSISTENT);
        seen.addProperty("redelivered", message.getJMSRedelivered());
        seen.addProperty("deliveries", message.getIntProperty("JMSXDeliveryCount"));
        if (message.propertyExists(DUPLICATE_ID)) {
            seen.addProperty("id", message.getStringProperty(DUPLICATE_ID));
        }
        return seen;
    }

    static JsonArray messages(List<Message> messages) throws JMSException {
        JsonArray seen = new JsonArray();
        for (Message message : messages) {
            seen.add(message(message));
        }
        return seen;
    }

    /** Leaves out the text, which no application should depend on. */
    static JsonObject error(Exception error) {
        JsonObject seen = new JsonObject();
        seen.addProperty("error", error.getClass().getSimpleName());
        if (error instanceof XAException xa) {
            seen.addProperty("code", xa.errorCode);
        }
        return seen;
    }
}
