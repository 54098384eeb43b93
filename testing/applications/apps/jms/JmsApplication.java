import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.util.ArrayList;

/** What the JMS applications share: the client, the producer and the handling of a message. */
abstract class JmsApplication implements Application {
    private static final int ACTIVEMQ_INDIVIDUAL_ACKNOWLEDGE = 4;
    // Core and Qpid JMS agree on these two.
    private static final int NO_ACKNOWLEDGE = 100;
    private static final int INDIVIDUAL_ACKNOWLEDGE = 101;

    final Instance instance;
    final ConnectionFactory factory;
    final int mode;
    final boolean isTransacted;
    volatile boolean isBroken;

    JmsApplication(Instance instance) throws ReflectiveOperationException {
        this.instance = instance;

        // Loaded by name, because the JVM for javax.jms has only one of the clients.
        String name = switch (instance.text("client")) {
            case "core" -> "org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory";
            case "qpid" -> "org.apache.qpid.jms.JmsConnectionFactory";
            default -> "org.apache.activemq.ActiveMQConnectionFactory";
        };
        factory = (ConnectionFactory) Class.forName(name).getConstructor(String.class).newInstance(instance.text("url"));

        boolean isActiveMq = instance.text("client").startsWith("activemq");
        mode = switch (instance.text("mode")) {
            case "auto", "optimized" -> Session.AUTO_ACKNOWLEDGE;
            case "dups-ok" -> Session.DUPS_OK_ACKNOWLEDGE;
            case "client" -> Session.CLIENT_ACKNOWLEDGE;
            case "individual" -> isActiveMq ? ACTIVEMQ_INDIVIDUAL_ACKNOWLEDGE : INDIVIDUAL_ACKNOWLEDGE;
            case "none" -> NO_ACKNOWLEDGE;
            case "transacted" -> Session.SESSION_TRANSACTED;
            default -> throw new IllegalArgumentException("unknown mode " + instance.text("mode"));
        };
        isTransacted = mode == Session.SESSION_TRANSACTED;
    }

    @Override
    public void produce() throws JMSException {
        try (Connection connection = factory.createConnection()) {
            Session session = connection.createSession(instance.number("send_batch") > 1, Session.AUTO_ACKNOWLEDGE);
            MessageProducer producer = session.createProducer(null);
            while (instance.hasWork()) {
                sendBatch(session, producer);
            }
        }
    }

    private void sendBatch(Session session, MessageProducer producer) throws JMSException {
        var batch = new ArrayList<Integer>();
        while (batch.size() < instance.number("send_batch") && instance.hasWork()) {
            int number = instance.beginSend();
            String name = instance.destination(number);
            var destination = instance.flag("topic") ? session.createTopic(name) : session.createQueue(name);
            Message message = session.createTextMessage(instance.body(number));
            if (instance.number("groups") > 0) {
                message.setStringProperty("JMSXGroupID", "group" + number % instance.number("groups"));
            }
            if (instance.flag("identified")) {
                message.setStringProperty("_AMQ_DUPL_ID", "message" + number);
            }
            producer.send(destination, message);
            batch.add(number);
        }

        if (session.getTransacted()) {
            session.commit();
        }
        instance.recordAll("confirmed", batch);
    }

    /** Handles a message for a framework. Like JmsTemplate, a mover opens a producer for each send. */
    void handle(Message message, Session session) throws JMSException {
        String body = ((TextMessage) message).getText();
        instance.process(body, message.getJMSRedelivered());

        if (instance.flag("moves")) {
            try (var producer = session.createProducer(session.createQueue(instance.text("output")))) {
                producer.send(session.createTextMessage(body));
            }
        }
    }

    void awaitEnd() {
        while (isActive()) {
            Instance.sleep(Instance.POLL_MS);
        }
    }

    boolean isActive() {
        return !isBroken && instance.hasWork();
    }

    /** An application with a failover URL leaves reconnecting to its client. */
    void onError(Exception error) {
        instance.report(error);
        if (!instance.flag("client_reconnects")) {
            isBroken = true;
        }
    }

    boolean acknowledgesAutomatically() {
        return mode == Session.AUTO_ACKNOWLEDGE || mode == Session.DUPS_OK_ACKNOWLEDGE || mode == NO_ACKNOWLEDGE;
    }
}
