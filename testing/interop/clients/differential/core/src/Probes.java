import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.DeliveryMode;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import jakarta.jms.TransactionRolledBackException;
import java.util.Comparator;
import java.util.Set;
import org.apache.activemq.artemis.api.core.ActiveMQAddressFullException;
import org.apache.activemq.artemis.api.core.ActiveMQException;
import org.apache.activemq.artemis.api.core.RoutingType;
import org.apache.activemq.artemis.api.core.SimpleString;
import org.apache.activemq.artemis.api.core.client.ClientMessage;
import org.apache.activemq.artemis.api.core.client.ClientSession;
import org.apache.activemq.artemis.jms.client.ActiveMQDestination;
import org.apache.activemq.artemis.jms.client.ActiveMQMessage;
import org.apache.activemq.artemis.jms.client.ActiveMQSession;
import org.apache.activemq.artemis.jms.client.JMSExceptionHelper;

/**
 * The steps that show the effects of a broker.xml. In their names, "@" stands for the name of the script.
 *
 * <p>Each step has its own session and reads all that its queue has, so that one message which differs does not shift the others.
 */
final class Probes {
    static final Set<String> VERBS = Set.of("install", "produce", "take", "compete", "collect", "pause");
    /** With a producer window, timing would decide whether a full address refuses the credit or the message. */
    static final String OPTIONS = "&consumerWindowSize=0&producerWindowSize=-1";

    private final String script;
    private Connection connection;

    Probes(String script) {
        this.script = script;
    }

    JsonElement run(Step step, ConnectionFactory factory, int quietMilliseconds) throws JMSException, ActiveMQException, InterruptedException {
        String verb = step.text("do");
        if (verb.equals("install")) {
            return Observe.OK;
        }
        if (verb.equals("pause")) {
            Thread.sleep(quietMilliseconds);
            return Observe.OK;
        }

        if (connection == null) {
            connection = factory.createConnection();
            connection.start();
        }

        boolean isTransacted = !verb.equals("produce") || step.flag("transacted");
        try (Session session = connection.createSession(isTransacted ? Session.SESSION_TRANSACTED : Session.AUTO_ACKNOWLEDGE)) {
            JsonElement seen = switch (verb) {
                case "produce" -> produce(step, session);
                case "take" -> take(step, session);
                case "compete" -> compete(step, session);
                default -> collect(step, session);
            };

            if (step.flag("fails")) {
                session.rollback();
            } else if (isTransacted) {
                session.commit();
            }
            return seen;
        } catch (TransactionRolledBackException error) {
            // Artemis throws the refusal of the send from the commit.
            throw verb.equals("produce") ? JMSExceptionHelper.convertFromActiveMQException(new ActiveMQAddressFullException()) : error;
        }
    }

    void disconnect() throws JMSException {
        if (connection != null) {
            connection.close();
            connection = null;
        }
    }

    /** Returns ADDRESS, QUEUE or ADDRESS::QUEUE, depending on the fields that the step has. */
    private String name(Step step) {
        String address = step.text("address");
        String queue = step.text("queue");
        if (address != null && queue != null) {
            return (address + "::" + queue).replace("@", script);
        }
        return (address == null ? queue : address).replace("@", script);
    }

    private Destination destination(Step step) {
        return step.flag("multicast") ? ActiveMQDestination.createTopic(name(step)) : ActiveMQDestination.createQueue(name(step));
    }

    private static ClientSession core(Session session) {
        return ((ActiveMQSession) session).getCoreSession();
    }

    private JsonElement produce(Step step, Session session) throws JMSException, ActiveMQException {
        Message message = session.createTextMessage(step.text("body"));
        message.setStringProperty("script", script);
        message.setStringProperty("name", step.text("body"));
        if (step.text("color") != null) {
            message.setStringProperty("color", step.text("color"));
        }
        if (step.text("key") != null) {
            message.setStringProperty("_AMQ_LVQ_NAME", step.text("key"));
        }

        int timeToLive = step.number("ttl", 0);
        if (!step.flag("core")) {
            session.createProducer(destination(step)).send(message, DeliveryMode.PERSISTENT, Message.DEFAULT_PRIORITY, timeToLive);
            return Observe.OK;
        }

        ClientMessage coreMessage = ((ActiveMQMessage) message).getCoreMessage();
        coreMessage.setRoutingType(step.flag("multicast") ? RoutingType.MULTICAST : RoutingType.ANYCAST);
        coreMessage.setExpiration(timeToLive == 0 ? 0 : System.currentTimeMillis() + timeToLive);
        core(session).createProducer(name(step)).send(coreMessage);
        return Observe.OK;
    }

    private JsonElement take(Step step, Session session) throws JMSException, InterruptedException {
        return observation(receive(session, session.createConsumer(destination(step)), Integer.MAX_VALUE));
    }

    /** Shows whether a second consumer gets messages beside the first. */
    private JsonElement compete(Step step, Session session) throws JMSException, InterruptedException {
        MessageConsumer first = session.createConsumer(destination(step));
        JsonArray messages = receive(session, first, 1);
        messages.addAll(receive(session, session.createConsumer(destination(step)), Integer.MAX_VALUE));

        JsonArray withheld = receive(session, first, Integer.MAX_VALUE);
        messages.addAll(withheld);

        JsonObject seen = observation(messages);
        seen.addProperty("exclusive", !withheld.isEmpty());
        return seen;
    }

    /** Empties a queue of dead or expired messages, if it exists. They are sorted, because the order of their deaths depends on timing. */
    private JsonElement collect(Step step, Session session) throws JMSException, ActiveMQException, InterruptedException {
        ClientSession.QueueQuery queue = core(session).queueQuery(SimpleString.of(name(step)));
        if (!queue.isExists()) {
            return observation(new JsonArray());
        }

        Destination from = ActiveMQDestination.createQueue(queue.getAddress() + "::" + name(step));
        JsonArray messages = receive(session, session.createConsumer(from, "script = '" + script + "'"), Integer.MAX_VALUE);
        messages.asList().sort(Comparator.comparing(JsonElement::toString));
        return observation(messages);
    }

    private static JsonArray receive(Session session, MessageConsumer consumer, int count) throws JMSException, InterruptedException {
        JsonArray messages = new JsonArray();
        while (messages.size() < count) {
            Message message = Receives.next(session, consumer);
            if (message == null) {
                break;
            }
            messages.add(Observe.message(message));
        }
        return messages;
    }

    private static JsonObject observation(JsonArray messages) {
        JsonObject seen = new JsonObject();
        seen.add("messages", messages);
        return seen;
    }
}
